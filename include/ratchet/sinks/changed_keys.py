"""Logs the keys whose rows a replay or release changes, so that destinations need not receive the others."""

from __future__ import annotations

from sqlalchemy import Connection, FromClause, Table, Text, cast, func, insert, select, text, union_all
from sqlalchemy.types import LargeBinary

from ratchet.ledger.work import Relation
from ratchet.sinks import exchanged
from ratchet.sinks.keys import same_keys, temporary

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
        digest = func.sha256(func.convert_to(cast(func.row(*state.c), Text), "UTF8"), type_=LargeBinary)
        rows = select(*(state.c[name] for name in self._names), digest.label("_digest"))
        parts = (rows.join_from(state, keys, same) for same in same_keys(state, keys, self._names))
        self._current = select(union_all(*parts).subquery("digests"))
        self._before = temporary(conn, "_ratchet_rows_before", rows.selected_columns)
        conn.execute(insert(self._before).from_select(self._before.c.keys(), self._current))

    def log_changes(self, pipeline: str, table: Relation, revision: tuple[int, int]) -> int:
        """Log the keys that were added, updated or deleted since the snapshot, and return their number."""
        both = union_all(select(self._before), self._current).subquery("versions")
        keys = select(*(both.c[name] for name in self._names)).group_by(*both.c).having(func.count() == 1)
        count = exchanged.note(self._conn, pipeline, table, revision, keys, changed=True)
        self._before.drop(self._conn)
        return count
