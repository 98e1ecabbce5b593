"""Logs the keys whose rows a replay or release changes, so that destinations need not receive the others."""

from __future__ import annotations

from sqlalchemy import Connection, FromClause, Table, Text, cast, func, insert, select, text, union_all
from sqlalchemy.types import LargeBinary

from ratchet.ledger.work import Relation
from ratchet.sinks.key_search import KeySearch
from ratchet.sinks.keys import temporary
from ratchet.sinks.revisions import exchanged

COUNT = "changed_keys"
"""The number of logged keys in a commit's result. Commits of earlier releases lack it."""


class RowSnapshot:
    """Digests of some keys' rows before a revision. The caller holds the pipeline lock.

    Both sides of the comparison come from the table itself, so it includes the effects of triggers and wider column
    types. Rows are compared as text, because SQL equality ignores differences such as 1.0 and 1.00 in JSON.
    """

    def __init__(self, conn: Connection, state: Table, keys: FromClause):
        self._conn, self._names = conn, keys.c.keys()
        conn.execute(text("set local extra_float_digits = 1"))
        rows = KeySearch.indexed(conn, state, self._names, keys).rows(keys)
        digest = func.sha256(func.convert_to(cast(func.row(*rows.c), Text), "UTF8"), type_=LargeBinary)
        self._current = select(*rows.c[*self._names], digest.label("_digest"))
        self._before = temporary(conn, "_ratchet_rows_before", self._current.selected_columns)
        conn.execute(insert(self._before).from_select(self._before.c.keys(), self._current))

    def log_changes(self, pipeline: str, table: Relation, revision: tuple[int, int]) -> int:
        """Log the keys that were added, updated or deleted since the snapshot, and return their number."""
        both = union_all(select(self._before), self._current).subquery("versions")
        keys = select(*(both.c[name] for name in self._names)).group_by(*both.c).having(func.count() == 1)
        count = exchanged.note(self._conn, pipeline, table, revision, keys, changed=True)
        self._before.drop(self._conn)
        return count
