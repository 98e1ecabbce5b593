"""Compares a sink's rows before and after a revision, without joining the two versions.

Each version is reduced to a sum of row hashes per date, and a date has changed if its sums differ. To count the changed
rows, single hashes are compared too: all those of a small revision, and a sample of a large one.
"""

from __future__ import annotations

import struct
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date
from typing import Any, Protocol

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, Delete, FromClause, Insert, Table, func, select

from ratchet.sinks import bulk_merge
from ratchet.sinks.dates import DateColumn
from ratchet.sinks.encoding.digests import row_digest
from ratchet.sinks.key_search import KeySearch
from ratchet.sinks.planning import disabled_plans
from ratchet.sinks.revisions.row_changes import RowChanges
from ratchet.spec.columns import Column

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


@dataclass(frozen=True)
class Group:
    """The rows of one date. `sample` has two 8-byte hashes for each sampled row: of its identity, and of all of it."""

    rows: int = 0
    digest: int = 0
    sample: bytes = b""


Groups = Mapping[date | None, Group]


class MeasuredSink(Protocol):
    """The part of `Sink` that is needed here. Its module imports this one."""

    @property
    def tables(self) -> Sequence[Table]: ...
    @property
    def target(self) -> Table: ...
    @property
    def key_names(self) -> list[str]: ...
    @property
    def identity(self) -> Sequence[str]: ...


class Measurement:
    """Collects the old and the new rows of one sink while a revision commits."""

    def __init__(self, sink: MeasuredSink, column: DateColumn | None, types: Mapping[str, str], size: int):
        """`types` has the compared columns, and `size` is the number of rows in the larger version."""
        self._sink, self._column, self._types = sink, column, types
        self._step = 1 if size <= MAX_COUNTED else size // SAMPLE_ROWS
        self.deleted: Groups = {}
        self.result = RowChanges()

    @classmethod
    def start(
        cls, conn: Connection, sink: MeasuredSink, column: DateColumn | None, size: int, old_columns: Sequence[Column]
    ) -> Measurement | None:
        """Return None if the user's rules, policies or grants could make a measurement fail the commit."""
        table = conn.dialect.identifier_preparer.format_table(sink.tables[0])
        columns = [each for each in conn.execute(_COLUMNS, {"table": table}) if each.is_readable and each.can_return]
        wanted = set(sink.target.c.keys()).difference(_BOOKKEEPING)
        if not wanted <= {each.name for each in columns}:
            return None
        if not sink.key_names:
            # A replay clears retired columns. The user's own serial numbers and load times differ every time.
            wanted |= {each.name for each in columns if not each.has_default}.difference(_BOOKKEEPING)
            wanted |= {each.name for each in old_columns}
        types = {each.name: each.type for each in columns if each.name in wanted}
        return cls(sink, column, types, size)

    @property
    def columns(self) -> list[sa.ColumnClause[Any]]:
        """The columns that `scan` needs."""
        return [sa.column(name) for name in self._types]

    def scan(self, conn: Connection, rows: FromClause) -> Groups:
        """Read one version's rows once. This changes no state, so another thread can do it."""
        return self.scan_by(conn, rows, []).get((), {})

    def scan_by(self, conn: Connection, rows: FromClause, names: Sequence[str]) -> dict[tuple[Any, ...], Groups]:
        """Like `scan`, for each combination of these columns' values."""
        digest = row_digest(conn, self._types)
        pair = func.int8send(self._digest(conn, self._sink.identity)).op("||")(func.int8send(digest))
        sample = func.string_agg(pair, sa.null())
        if self._step > 1:
            sample = sample.filter(self._digest(conn, self._sink.key_names or ["_offset"]) % self._step == 0)
        sums = func.count().label("rows"), func.sum(digest).label("digest"), sample.label("sample")
        by = [rows.c[name] for name in names]
        query = select(sa.null(), *sums, *by).select_from(rows).group_by(*by)
        if self._column:
            time = self._column.rounded(sa.column(self._column.name))
            c = select(time.label("time"), *sums, *by).select_from(rows).group_by(time, *by).subquery().c
            day, by = self._column.local_date(c.time), [c[name] for name in names]
            query = select(day, func.sum(c.rows), func.sum(c.digest), func.string_agg(c.sample, sa.null()), *by)
            query = query.group_by(day, *by)
        # The planner expects few rows for a txid, and would sort them.
        with disabled_plans(conn, "sort"):
            found = conn.execute(query).all()
        groups: dict[tuple[Any, ...], dict[date | None, Group]] = {}
        for day, count, total, pairs, *values in found:
            if count:
                groups.setdefault(tuple(values), {})[day] = Group(int(count), int(total), pairs or b"")
        return {**groups}

    def predict(self, conn: Connection, keys: Table, folded: Table, rows: sa.Select[*tuple[Any, ...]]) -> None:
        """Compare the keys' visible rows with the `rows` from `folded` that will replace them.

        This needs no pipeline lock. It does nothing if triggers or other column types can alter the new rows.
        """
        if bulk_merge.is_supported(conn, self._sink.target, folded):
            self.record(self.scan(conn, self._visible(conn, keys)), self.scan(conn, rows.subquery()))

    @contextmanager
    def observing(self, conn: Connection, keys: Table) -> Generator[None]:
        """Compare the keys' visible rows before and after the block, unless `predict` has the result."""
        if self.result.changed is not None:
            yield
            return
        old = self.scan(conn, self._visible(conn, keys))
        yield
        self.record(old, self.scan(conn, self._visible(conn, keys)))

    def record(self, old: Groups, new: Groups) -> None:
        self.result = self.compare(old, new)

    def compare(self, old: Groups, new: Groups) -> RowChanges:
        changed: dict[date | None, set[int]] = {}
        for day in old.keys() | new.keys():
            before, after = old.get(day, Group()), new.get(day, Group())
            if (before.rows, before.digest) != (after.rows, after.digest):
                pairs = set(struct.iter_unpack("qq", before.sample)) ^ set(struct.iter_unpack("qq", after.sample))
                changed[day] = {identity for identity, _ in pairs}
        by_date = {day: len(identities) * self._step for day, identities in changed.items()}
        sampled, is_exact = len(set[int]().union(*changed.values())), self._step == 1 or not changed
        rows = sampled * self._step if is_exact or sampled >= _MIN_SAMPLED else None
        return RowChanges.of(self._column, by_date, rows, "exact" if is_exact else "about")

    def _digest(self, conn: Connection, names: Sequence[str]) -> ColumnElement[Any]:
        return row_digest(conn, {name: self._types[name] for name in names})

    def _visible(self, conn: Connection, keys: Table) -> FromClause:
        return KeySearch.indexed(conn, self._sink.target, self._sink.key_names, keys).rows(keys)


def write(conn: Connection, statement: Insert | Delete, measurement: Measurement | None) -> int:
    """Delete the old rows or, after that, insert the new ones. Measures them in passing, and returns their number."""
    if measurement is None:
        return conn.execute(statement.execution_options(preserve_rowcount=True)).rowcount
    rows = statement.returning(*measurement.columns).cte("_written")
    groups = measurement.scan(conn, rows)
    if statement.is_insert:
        measurement.record(measurement.deleted, groups)
    else:
        measurement.deleted = groups
    return sum(group.rows for group in groups.values())


def write_by_txid(
    conn: Connection, statement: Insert | Delete, measurement: Measurement | None
) -> tuple[int, dict[int, Groups]]:
    """Delete or insert rows of several transactions. Returns their number, and their measurements by txid."""
    if measurement is None:
        return write(conn, statement, None), {}
    rows = statement.returning(*measurement.columns, sa.column("_txid")).cte("_written")
    by_txid = {txid: groups for (txid,), groups in measurement.scan_by(conn, rows, ["_txid"]).items()}
    return sum(group.rows for groups in by_txid.values() for group in groups.values()), by_txid
