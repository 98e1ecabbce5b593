"""The base class for sinks that store rows as written, without merging. A view shows the rows up to the head."""

from __future__ import annotations

from abc import abstractmethod
from array import array
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, ClassVar

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, FromClause, Select, Table, delete, insert, select
from sqlalchemy.dialects.postgresql import ARRAY

from ratchet.ledger.faults import Faults
from ratchet.ledger.work import OffsetRange, counted
from ratchet.sinks import catalog, delta, erasures, retention
from ratchet.sinks.catalog import CatalogColumn
from ratchet.sinks.checksum import MODULUS, row_hash
from ratchet.sinks.encoding import narrowing
from ratchet.sinks.planning import by_index, pairs
from ratchet.sinks.port import Applied, Check, Delta, Rows, Sink, Stretch, Taken, Touched, Voted
from ratchet.sinks.revisions import measuring, released
from ratchet.sinks.types import as_hashed, sql_type
from ratchet.spec.columns import Column
from ratchet.spec.types import Type
from ratchet.values.record_set import RecordSet

if TYPE_CHECKING:
    import pyarrow as pa


_FETCH_ROWS = 5_000
"""The number of rows fetched at a time during a scan."""
_PROGRESS_ROWS = 1_000_000


class Kept(Sink, frozen=True):
    """An append-only sink, whose delta consists of the final rows."""

    is_view: ClassVar[bool] = True

    @property
    @abstractmethod
    def position(self) -> tuple[Column, ...]:
        """The columns that uniquely identify a row within a transaction."""

    @property
    @abstractmethod
    def rows_table(self) -> Table:
        """The table that stores the committed rows."""

    def mine(self, rows: FromClause, pipeline: str) -> list[ColumnElement[bool]]:
        """Return the conditions that select one pipeline's rows from a shared table, without hidden rows."""
        return []

    def combine(self, rows: pa.Table) -> pa.Table:
        return rows.select([c.name for c in self.written])

    def fault(self, conn: Connection, rows: Rows, ranges: Iterable[OffsetRange]) -> str | None:
        return delta.position_fault(conn, self, rows, ranges, [c.name for c in self.position])

    def fold(self, conn: Connection, of: Delta) -> Applied:
        """Write no rows: they are already in place, and become visible when the head advances."""
        return self.noted(of)

    def replace(self, conn: Connection, of: Delta, head: int) -> Taken | None:
        taken = self._give_way(conn, of)
        if not (of.rows.writers or of.rows.count or of.measurement):
            return taken
        names = [column.name for column in self.stored]
        copying = insert(self.rows_table).from_select(names, delta.select_rows(of.rows, self, *names))
        delta.check_count(of, self, measuring.write(conn, copying, of.measurement))
        return taken

    def replace_followers(self, conn: Connection, of: Delta) -> dict[int, Applied]:
        """Exchange the rows of a batch's followers, and return their results by txid."""
        assert of.followers is not None, "only a batch has followers"
        table, staged = self.rows_table, of.followers.staged
        deletion = delete(table).where(table.c._txid.between(of.txid + 1, of.last_txid), *self.mine(table, of.pipeline))
        with by_index(conn):
            _, old = measuring.write_by_txid(conn, deletion, of.measurement)
        copying = insert(table).from_select(staged.c.keys(), select(staged))
        count, new = measuring.write_by_txid(conn, copying, of.measurement)
        delta.check_followers(of, self, count)
        results = {txid: self.noted(of.of_follower(txid)) for txid in of.followers.rows}
        if of.measurement:
            for txid, result in results.items():
                result |= of.measurement.compare(old.get(txid, {}), new.get(txid, {})).to_applied()
        return results

    def _give_way(self, conn: Connection, of: Delta) -> Taken | None:
        """Delete the older rows that a revision replaces."""
        if of.release is not None:
            return None
        table, taken = self.rows_table, None
        which = [] if of.replaced is None else [delta.is_among(of.replaced)]
        deletion = delete(table).where(table.c._txid == of.txid, *self.mine(table, of.pipeline), *which)
        with by_index(conn):
            if which:
                taken = self.sum_of(conn, of.pipeline, of.txid, which, of.committed)
            measuring.write(conn, deletion, of.measurement)
        return taken

    def refold(self, conn: Connection, of: Delta, left: Touched | Taken | None, head: int) -> Applied:
        noted = self.noted(of)
        if isinstance(left, Taken):
            # The checksum as text, since JSON numbers are not 64 bits wide.
            noted["taken"] = {"rows": left.rows, "checksum": str(left.checksum)}
        if of.replaced is not None and of.rows.count and of.committed and of.committed.has_other_columns(self.declared):
            noted[released.KEY] = of.replaced.encode()
        return noted

    @property
    def identity(self) -> tuple[str, ...]:
        return tuple(c.name for c in self.position)

    def rows_of(self, pipeline: str, txid: int) -> sa.Select:
        table = self.rows_table
        columns = (table.c[c.name] for c in self.written)
        return select(*columns).where(table.c._txid == txid, *self.mine(table, pipeline))

    def one_each(self, rows: FromClause) -> sa.Select:
        return select(*(rows.c[c.name] for c in self.written))

    def txids(self, pipeline: str, since: int, head: int) -> Select[tuple[int]]:
        table = self.rows_table
        query = select(table.c._txid).where(table.c._txid <= head, *self.mine(table, pipeline)).distinct()
        return query.where(table.c._txid >= since) if since > 1 else query

    def txids_with(self, conn: Connection, pipeline: str, key: Mapping[str, str], head: int) -> list[int]:
        """Return the sorted txids, up to the head, that have rows matching `key`."""
        txid = self.rows_with(pipeline, key, head).c._txid
        return list(conn.execute(select(txid).distinct().order_by(txid)).scalars())

    def rows_with(self, pipeline: str, key: Mapping[str, str], head: int) -> FromClause:
        """Select the rows, up to the head, that match `key`."""
        table = self.rows_table
        conditions = (table.c._txid <= head, *self.mine(table, pipeline), *delta.having(self, key))
        return select(table).where(*conditions).subquery()

    def erase(
        self, conn: Connection, of: Stretch, voted: Iterable[Voted], key: Mapping[str, str]
    ) -> dict[int, tuple[int, int]]:
        """Delete the rows matching `key` in a txid range. Return their count and checksum by txid."""
        schemas, existing = _Schemas(of, self.written), catalog.columns(conn, catalog.relation_of(self.rows_table))
        for vote in voted:
            schemas.add(vote)
        erased: dict[int, tuple[int, int]] = {}
        for txid, hashed in self._hashes(conn, of, schemas, existing, delta.having(self, key)):
            rows, checksum = erased.get(txid, (0, 0))
            erased[txid] = rows + 1, (checksum + hashed) % MODULUS
        rows = self.rows_table
        conditions = (rows.c._txid.between(of.first, of.last), *self.mine(rows, of.pipeline), *delta.having(self, key))
        conn.execute(delete(rows).where(*conditions))
        return erased

    def sum_of(
        self,
        conn: Connection,
        pipeline: str,
        txid: int,
        which: Iterable[ColumnElement[bool]],
        committed: Voted | None = None,
    ) -> Taken:
        """Return the count and checksum of a transaction's matching rows, with the `committed` or current columns."""
        txids = Stretch(pipeline, txid, txid, 0, lambda _: None)
        schemas = _Schemas(txids, self.written)
        if committed:
            schemas.add(committed)
        existing = catalog.columns(conn, catalog.relation_of(self.rows_table))
        rows, checksum = 0, 0
        for _, hashed in self._hashes(conn, txids, schemas, existing, which):
            rows, checksum = rows + 1, (checksum + hashed) % MODULUS
        return Taken(rows, checksum)

    def verify(self, conn: Connection, of: Stretch, voted: Iterable[Voted]) -> Check:
        expected, schemas = _Sums(of), _Schemas(of, self.written)
        for vote in voted:
            schemas.add(vote)
            expected.add(vote.txid, vote.rows, vote.checksum)
        for txid, (rows, checksum) in erasures.sums_by_txid(conn, of.pipeline, self.table, of.first, of.last).items():
            expected.add(txid, -rows, -checksum)
        existing = catalog.columns(conn, catalog.relation_of(self.rows_table))
        actual = _Sums(of)
        for number, (txid, hashed) in enumerate(self._hashes(conn, of, schemas, existing), 1):
            actual.add(txid, 1, hashed)
            if not number % _PROGRESS_ROWS:
                of.say(f"{of.pipeline}: {self.name}, {number:,} rows of transactions {of.first:,} to {of.last:,}")
        faults = Faults()
        expired = retention.last_expired_txid(conn, of.pipeline, [self.table])
        missing = [next((c.name for c in columns if c.name not in existing), None) for columns in schemas.known]
        for index, schema in enumerate(schemas.indexes):
            txid, rows = of.first + index, actual.rows[index]
            prefix = f"{self.name}: transaction {txid}"
            if not schema:
                continue
            if txid <= expired:
                if rows:
                    faults.add(f"{prefix} has {counted(rows, 'row')} that should have been deleted on expiry")
            elif rows != expected.rows[index]:
                faults.add(f"{prefix} has {counted(rows, 'row')}, but the ledger records {expected.rows[index]:,}")
            elif rows and (dropped := [missing[each] for each in schemas.of(txid) if missing[each]]):
                faults.add(f"{prefix} was written with column {dropped[0]}, which no longer exists")
            elif actual.checksums[index] != expected.checksums[index]:
                faults.add(f"{prefix} does not match the checksum in the ledger")
        return Check(f"{self.name}: rows and checksums", sum(actual.rows), tuple(faults.lines))

    def _hashes(
        self,
        conn: Connection,
        txids: Stretch,
        schemas: _Schemas,
        existing: Mapping[str, CatalogColumn],
        which: Iterable[ColumnElement[bool]] = (),
    ) -> Iterator[tuple[int, int]]:
        """Yield (txid, hash) for each matching visible row, using the columns that it was written with.

        Transactions without votes use the spec's current columns.
        """
        # Includes columns removed from the spec (migrate never drops one) and, in a user's table, retyped columns.
        known = schemas.columns
        indexes = {column: index for index, column in enumerate(known)}
        schema_indexes = [[indexes[c.name, c.type] for c in columns] for columns in schemas.known]
        table = self.rows_table
        names = dict.fromkeys([*(name for name, _ in known), *(c.name for c in self.added)])
        rows = sa.table(table.name, *map(sa.column, names), schema=table.schema)
        in_range = rows.c._txid.between(txids.first, txids.last), *self.mine(rows, txids.pipeline), *which
        stored = (column if column.name in existing else sa.null().label(column.name) for column in rows.c)
        rows, release_schema = schemas.join_releases(select(*stored).where(*in_range).subquery())
        has_column = {Column(*each): schemas.has_column(each, rows, release_schema) for each in known}
        cells = (_cell(conn, rows, column, existing, written) for column, written in has_column.items())
        misfits = (_misfit(conn, rows, column, existing, written) for column, written in has_column.items())
        query: Select[*tuple[Any, ...]] = select(rows.c._txid, release_schema, sa.or_(sa.false(), *misfits), *cells)
        for txid, of_release, is_misfit, *cells in conn.execute(query, execution_options={"yield_per": _FETCH_ROWS}):
            schema = of_release or schemas.indexes[txid - txids.first]
            hashed = row_hash(schemas.known[schema], [cells[index] for index in schema_indexes[schema]])
            # Such a cell is read as null, and must not match a null that was written.
            yield txid, hashed ^ 1 if is_misfit else hashed


Run = tuple[int, int]
"""An inclusive range of txids."""
Condition = ColumnElement[bool]


def _cell(
    conn: Connection, table: FromClause, column: Column, existing: Mapping[str, CatalogColumn], written: Condition
) -> ColumnElement:
    """Select a column for hashing. If its type has changed, cast it back in the rows `written` with it."""
    stored, kind = table.c[column.name], sql_type(column.type)
    if column.name not in existing:
        return sa.null()
    if catalog.is_type(conn, existing[column.name], kind):
        return as_hashed(column, sa.type_coerce(stored, kind))
    misfit = _misfit(conn, table, column, existing, written)
    return sa.case((misfit, sa.null()), (written, as_hashed(column, sa.cast(stored, kind))))


def _misfit(
    conn: Connection, table: FromClause, column: Column, existing: Mapping[str, CatalogColumn], written: Condition
) -> ColumnElement[bool]:
    """Whether a widened column has a value that the cast to its old type would round or reject."""
    actual, stored = existing.get(column.name), table.c[column.name]
    if actual is None or catalog.is_type(conn, actual, sql_type(column.type)):
        return sa.false()
    if not actual.type.startswith(("NUMERIC", "INTEGER", "BIGINT", "DOUBLE")):
        return sa.false()
    return written & ~narrowing.fits(column.type, stored)


class _Schemas:
    """Tracks the columns that each transaction in a range was written with, in two bytes per transaction."""

    def __init__(self, txids: Stretch, written: tuple[Column, ...]):
        self._first = txids.first
        self.known: list[tuple[Column, ...]] = [written]
        """The distinct schemas. Index 0 is for transactions without votes."""
        self._numbers: dict[tuple[Column, ...], int] = {}
        self.indexes = array("H", bytes(2 * (txids.last - txids.first + 1)))
        """Each transaction's index into `known`, in txid order."""
        self._runs: list[tuple[int, Run]] = []
        self._releases: dict[int, list[tuple[str, int]]] = {}
        """The encoded positions and the schema of each release after a column change, by txid."""

    def add(self, voted: Voted) -> None:
        """Record a transaction's columns. Calls must be in txid order."""
        number = self._number(voted.base_columns if voted.rows else None)
        if releases := voted.releases:
            self._releases[voted.txid] = [(positions, self._number(columns)) for positions, columns in releases]
        self.indexes[voted.txid - self._first] = number
        if not voted.rows:
            return
        last, run = self._runs[-1] if self._runs else (0, (0, 0))
        if last == number:
            self._runs[-1] = (number, (run[0], voted.txid))
        else:
            self._runs.append((number, (voted.txid, voted.txid)))

    def _number(self, declared: tuple[Column, ...] | None) -> int:
        current = self.known[0]
        columns = (*declared, *(c for c in current if c.name.startswith("_"))) if declared else current
        number = self._numbers.setdefault(columns, len(self.known))
        if number == len(self.known):
            self.known.append(columns)
        return number

    def of(self, txid: int) -> list[int]:
        """Return the schemas of a transaction's rows."""
        return [self.indexes[txid - self._first], *(number for _, number in self._releases.get(txid, ()))]

    @property
    def columns(self) -> list[tuple[str, Type]]:
        """The columns of all schemas, with the spec's columns first."""
        return list(dict.fromkeys((c.name, c.type) for columns in self.known for c in columns))

    def join_releases(self, rows: FromClause) -> tuple[FromClause, ColumnElement[Any]]:
        """Add a column with the schema of each row that was released after a column change, and null for others."""
        if not self._releases:
            return rows, sa.cast(sa.null(), sa.Integer)
        entries = [array("q") for _ in range(4)]
        for txid, releases in self._releases.items():
            numbers = {
                (txid, partition, offset): number
                for positions, number in releases
                for partition, offsets in RecordSet.decode(positions).offsets.items()
                for offset in offsets.tolist()
            }
            for values, more in zip(entries, (*zip(*numbers, strict=True), numbers.values()), strict=True):
                values.extend(more)
        arrays = (sa.literal(values.tolist(), ARRAY(sa.BigInteger)) for values in entries)
        names = "_released_txid", "_released_partition", "_released_offset", "_released_schema"
        records = sa.func.unnest(*arrays).table_valued(*names).render_derived("_released")
        *position, schema = records.c
        is_released = sa.tuple_(*rows.c["_txid", "_partition", "_offset"]) == sa.tuple_(*position)
        joined = pairs(rows, records, is_released, outer=True).add_columns(schema).subquery()
        return joined, joined.c[schema.name]

    def has_column(self, column: tuple[str, Type], rows: FromClause, release_schema: ColumnElement[Any]) -> Condition:
        """Return the condition for the rows that were written with a column of this name and type."""
        numbers = [n for n, columns in enumerate(self.known) if any((c.name, c.type) == column for c in columns)]
        runs = (rows.c._txid.between(*run) for number, run in self._runs if number in numbers)
        return sa.func.coalesce(release_schema.in_(numbers), sa.or_(sa.false(), *runs))


class _Sums:
    """The row count and checksum of each transaction in a range."""

    def __init__(self, txids: Stretch):
        self._first = txids.first
        transactions = txids.last - txids.first + 1
        self.rows, self.checksums = array("q", bytes(8 * transactions)), array("Q", bytes(8 * transactions))

    def __len__(self) -> int:
        return len(self.rows)

    def add(self, txid: int, rows: int, checksum: int) -> None:
        index = txid - self._first
        self.rows[index] += rows
        self.checksums[index] = (self.checksums[index] + checksum) % MODULUS
