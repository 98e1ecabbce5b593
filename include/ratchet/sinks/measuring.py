"""Compares a sink's rows before and after a revision, without joining the two versions.

Each version is reduced to a sum of row hashes per date, and a date has changed if its sums differ. To count the changed
rows, the sums are also split by position or key: for every row of a small revision, and for a sample of a large one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from datetime import date
from typing import Any

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, Delete, FromClause, Insert, Table, func, select

from ratchet.sinks import bulk_merge
from ratchet.sinks.dates import DateColumn
from ratchet.sinks.digests import row_digest
from ratchet.sinks.key_search import KeySearch
from ratchet.sinks.planning import disabled_plans
from ratchet.sinks.port import Sink, Voted
from ratchet.sinks.row_changes import RowChanges

MAX_COUNTED = 100_000
"""With more rows, the number of changed ones is estimated. The dates stay exact."""
SAMPLE_ROWS = 20_000
_MIN_SAMPLED = 100
"""With fewer changed rows in the sample, an estimate's standard error would exceed 10%."""
_BOOKKEEPING = ("_txid", "_writer", "_source", "_topic")
_COLUMNS = sa.text("""
    select a.attname as name, t.typname as type, a.atthasdef or a.attidentity <> '' as has_default,
        has_column_privilege(c.oid, a.attnum, 'select') as is_readable,
        not (c.relhasrules or row_security_active(c.oid)) as can_return
    from pg_class c join pg_attribute a on a.attrelid = c.oid join pg_type t on t.oid = a.atttypid
    where c.oid = to_regclass(:table) and a.attnum > 0 and not a.attisdropped order by a.attnum
""")
Groups = Sequence[sa.Row[*tuple[Any, ...]]]
"""For each group: whether it is new, its date, its row's identity if that is sampled, its row count and its hash."""


class Measurement:
    """Collects the old and the new rows of one sink while a revision commits."""

    def __init__(self, sink: Sink, column: DateColumn | None, types: Mapping[str, str], size: int):
        """`types` has the compared columns, and `size` is the number of rows in the larger version."""
        self._sink, self._column, self._types = sink, column, types
        self._step = 1 if size <= MAX_COUNTED else size // SAMPLE_ROWS
        self._differences: Counter[tuple[date | None, int | None]] | None = None

    @classmethod
    def start(
        cls, conn: Connection, sink: Sink, column: DateColumn | None, rows: int, replaced: Voted | None
    ) -> Measurement | None:
        """Return None if the user's rules, policies or grants could make a measurement fail the commit."""
        table = conn.dialect.identifier_preparer.format_table(sink.tables[0])
        columns = [each for each in conn.execute(_COLUMNS, {"table": table}) if each.is_readable and each.can_return]
        wanted = set(sink.target.c.keys()).difference(_BOOKKEEPING)
        if not wanted <= {each.name for each in columns}:
            return None
        if not sink.key_columns:
            # A replay clears retired columns. The user's own serial numbers and load times differ every time.
            wanted |= {each.name for each in columns if not each.has_default}.difference(_BOOKKEEPING)
            wanted |= {each.name for each in (replaced and replaced.columns) or ()}
        types = {each.name: each.type for each in columns if each.name in wanted}
        return cls(sink, column, types, max(rows, replaced.rows if replaced else 0))

    @property
    def columns(self) -> list[sa.ColumnClause[Any]]:
        """The columns that `scan` needs."""
        return [sa.column(name) for name in self._types]

    def scan(self, conn: Connection, rows: FromClause, is_new: ColumnElement[bool]) -> Groups:
        """Read the rows once. This changes no state, so another thread can do it."""
        day = self._column.local_date(sa.column(self._column.name)) if self._column else sa.null()
        identity = self._digest(conn, self._sink.identity)
        if self._step > 1:
            is_sampled = self._digest(conn, self._sink.key_names or ["_offset"]) % self._step == 0
            identity = sa.case((is_sampled, identity))
        labels = is_new.label("is_new"), day.label("day"), identity.label("identity")
        hashed = select(*labels, row_digest(conn, self._types).label("digest")).select_from(rows).subquery("_hashed")
        *keys, digest = hashed.c
        # The planner expects few rows for a txid, and would sort them.
        with disabled_plans(conn, "sort"):
            return conn.execute(select(*keys, func.count().label("rows"), func.sum(digest)).group_by(*keys)).all()

    def add(self, groups: Groups) -> None:
        differences = self._differences = self._differences or Counter()
        for is_new, day, identity, _, digest in groups:
            differences[day, identity] += int(digest) if is_new else -int(digest)

    def predict(self, conn: Connection, keys: Table, folded: Table, rows: sa.Select[*tuple[Any, ...]]) -> None:
        """Compare the keys' visible rows with the `rows` from `folded` that will replace them, and forget any others.

        This needs no pipeline lock. It does nothing if triggers or other column types can alter the new rows.
        """
        self._differences = None
        if bulk_merge.is_supported(conn, self._sink.target, folded):
            self.add(self.scan(conn, self._visible(conn, keys), sa.false()))
            self.add(self.scan(conn, rows.subquery(), sa.true()))

    @contextmanager
    def observing(self, conn: Connection, keys: Table) -> Generator[None]:
        """Compare the keys' visible rows before and after the block, unless `predict` has the result."""
        if self._differences is not None:
            yield
            return
        self.add(self.scan(conn, self._visible(conn, keys), sa.false()))
        yield
        self.add(self.scan(conn, self._visible(conn, keys), sa.true()))

    def result(self) -> RowChanges:
        if self._differences is None:
            return RowChanges()
        changed = [group for group, difference in self._differences.items() if difference]
        by_date = Counter[date | None]()
        for day, identity in changed:
            by_date[day] += 0 if identity is None else self._step
        sampled = len({identity for _, identity in changed} - {None})
        if self._step == 1 or not changed:
            return RowChanges.of(self._column, by_date, sampled, "exact")
        return RowChanges.of(self._column, by_date, sampled * self._step if sampled >= _MIN_SAMPLED else None, "about")

    def _digest(self, conn: Connection, names: Sequence[str]) -> ColumnElement[Any]:
        return row_digest(conn, {name: self._types[name] for name in names})

    def _visible(self, conn: Connection, keys: Table) -> FromClause:
        return KeySearch.indexed(conn, self._sink.target, self._sink.key_names, keys).rows(keys)


def write(conn: Connection, statement: Insert | Delete, measurement: Measurement | None) -> int:
    """Insert new rows or delete old ones, measure them in the same statement, and return their number."""
    if measurement is None:
        return conn.execute(statement.execution_options(preserve_rowcount=True)).rowcount
    rows = statement.returning(*measurement.columns).cte("_written")
    groups = measurement.scan(conn, rows, sa.true() if statement.is_insert else sa.false())
    measurement.add(groups)
    return sum(group.rows for group in groups)
