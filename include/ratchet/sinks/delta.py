"""Delta tables: the rows that Spark tasks write, each tagged with its txid and writer."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, Select, Table, cast, delete, func, select
from sqlalchemy.dialects.postgresql import ARRAY, INT8MULTIRANGE

from ratchet.errors import StageMismatch
from ratchet.ledger.schema import dead_letter_deltas
from ratchet.ledger.work import OffsetRange, Relation, counted
from ratchet.sinks.planning import by_index, pairs
from ratchet.sinks.port import Delta, Rows, Sink
from ratchet.sinks.types import TXID, WRITER, sql_column, sql_type
from ratchet.values.record_set import RecordSet

DUPLICATE = (
    "a duplicate (_partition, _offset, _n); a transform that returns several rows per record must number them in "
    "_n, and a join must not duplicate records"
)


def duplicates_message(rows: int, partition: int) -> str:
    return f"{counted(rows, 'row')} of partition {partition} {'has' if rows == 1 else 'have'} {DUPLICATE}"


@lru_cache(maxsize=256)
def table(relation: Relation, sink: Sink) -> Table:
    """Describe a sink's delta table, or a staging table with the same columns.

    The result is cached so that SQLAlchemy compiles each statement once. Every replay adds an entry, hence the limit.
    """
    schema, name = relation
    return Table(name, sa.MetaData(), *map(sql_column, sink.stored), schema=schema)


def select_rows(rows: Rows, sink: Sink, *columns: str) -> Select[Any]:
    """Select the given writers' rows, by default with all written columns."""
    stored = table(rows.relation, sink)
    picked = [stored.c[name] for name in columns or [c.name for c in sink.written]]
    return select(*picked).where(*_written_by(stored, rows))


def having(sink: Sink, key: Mapping[str, str]) -> list[ColumnElement[bool]]:
    """Return equality conditions on written columns or the txid. PostgreSQL parses the values from text."""
    types = {c.name: sql_type(c.type) for c in (*sink.written, TXID)}
    return [sa.column(name) == sa.cast(sa.literal(value), types[name]) for name, value in key.items()]


def has_txid(rows: Table, of: Delta) -> ColumnElement[bool]:
    """Return the condition that a row is of the delta's transaction, or of one of its followers."""
    return rows.c._txid.between(of.txid, of.last_txid) if of.followers else rows.c._txid == of.txid


def is_among(records: RecordSet) -> ColumnElement[bool]:
    """Return the condition that a row comes from one of the records."""
    return _has_offsets({partition: records.runs(partition) for partition in records.offsets})


def is_within(ranges: Iterable[OffsetRange]) -> ColumnElement[bool]:
    runs: dict[int, list[tuple[int, int]]] = {}
    for r in ranges:
        runs.setdefault(r.partition, []).append((r.from_offset, r.until_offset))
    return _has_offsets(runs)


def _has_offsets(runs: Mapping[int, Sequence[tuple[int, int]]]) -> ColumnElement[bool]:
    """PostgreSQL searches a multirange by bisection, whereas it might plan a join with the positions as a loop."""
    texts = {partition: ",".join(f"[{first},{until})" for first, until in each) for partition, each in runs.items()}
    # A subquery parses the text once.
    sets = {p: select(cast(sa.literal(f"{{{text}}}"), INT8MULTIRANGE)).scalar_subquery() for p, text in texts.items()}
    tests = {partition: sa.column("_offset").bool_op("<@")(each) for partition, each in sets.items()}
    return sa.case(tests, value=sa.column("_partition"), else_=sa.false()) if tests else sa.false()


def check_count(of: Delta, sink: Sink, count: int) -> int:
    """Return the row count, or raise StageMismatch if it differs from the votes."""
    if count != of.rows.count:
        raise StageMismatch(
            f"{of.pipeline}: transaction {of.txid}, {sink.name}: found {counted(count, 'row')}, but the ledger "
            f"records {of.rows.count:,}"
        )
    return count


def check_followers(of: Delta, sink: Sink, count: int) -> None:
    """Raise StageMismatch if the number of rows that were stored for a batch's followers differs from their votes."""
    if count != (voted := sum(of.followers.rows.values()) if of.followers else 0):
        raise StageMismatch(f"{of.pipeline}: {sink.name}: stored {count:,} of {counted(voted, 'row')} of a batch")


def count_rows(conn: Connection, sink: Sink, txids: Sequence[int], writers: Sequence[int]) -> int:
    """Count the given writers' rows in the given transactions."""
    stored = table(sink.home, sink)
    conditions = stored.c._txid == sa.any_(_bigints(txids)), stored.c._writer == sa.any_(_bigints(writers))
    return conn.execute(select(func.count()).select_from(stored).where(*conditions)).scalar_one()


def discard(conn: Connection, relation: Relation, txid: int, writers: Sequence[int]) -> None:
    """Delete the given writers' rows. They are listed explicitly, because the transaction may have newer writers."""
    schema, name = relation
    stored = Table(name, sa.MetaData(), sql_column(TXID), sql_column(WRITER), schema=schema)
    with by_index(conn):
        conn.execute(delete(stored).where(*_written_by(stored, Rows(relation, txid, tuple(writers), 0))))


def position_fault(
    conn: Connection, sink: Sink, rows: Rows, ranges: Iterable[OffsetRange], position: Sequence[str]
) -> str | None:
    """Describe a wrong row count, a row outside the ranges or a duplicate position, if there is one."""
    if not rows.count:
        return None
    stored = select_rows(rows, sink, *position).subquery()
    c = [stored.c[name] for name in position]
    unique = select(*c, func.count().label("times")).group_by(*c).subquery()
    result = conn.execute(
        select(
            unique.c._partition,
            func.min(unique.c._offset),
            func.max(unique.c._offset),
            func.sum(unique.c.times),
            func.count(),
        ).group_by(unique.c._partition)
    ).all()
    if sum(row[3] for row in result) != rows.count:
        return f"found {counted(sum(row[3] for row in result), 'row')}, but the ledger records {rows.count:,}"
    for partition, lowest, highest, times, distinct in result:
        foreign = range_fault(ranges, partition, lowest, highest)
        if foreign:
            return foreign
        if times != distinct:
            return duplicates_message(times - distinct, partition)
    return None


def range_fault(ranges: Iterable[OffsetRange], partition: int, first: int, last: int) -> str | None:
    """Return an error message if the offsets from `first` to `last` are not within the ranges."""
    allowed = sorted(r for r in ranges if r.partition == partition)
    if not allowed or first < allowed[0].from_offset or last >= allowed[-1].until_offset:
        return f"rows of partition {partition}, offsets {first} to {last}, are outside this slice"
    return None


def overlap(conn: Connection, sink: Sink, rows: Rows, dead: Sink, letters: Rows) -> str | None:
    """Describe a record that was written as both a row and a dead letter, if there is one.

    A record that was aggregated, or superseded by a later one with its key, has no stored position and is not detected.
    """
    written = select_rows(rows, sink, "_partition", "_offset").subquery()
    rejected = select_rows(letters, dead, "_partition", "_offset").subquery()
    same = sa.and_(written.c._partition == rejected.c._partition, written.c._offset == rejected.c._offset)
    with by_index(conn):
        position = conn.execute(pairs(written, rejected, same).limit(1)).first()
    return None if position is None else overlap_message(*position)


def overlap_message(partition: int, offset: int) -> str:
    """Describe a record that is both a row and a dead letter."""
    return (
        f"partition {partition}, offset {offset} is both a row and a dead letter; the transform must return only one "
        "of them"
    )


def release_fault(conn: Connection, sink: Sink, rows: Rows, taken: Iterable[ColumnElement[bool]]) -> str | None:
    """Describe a row of a release that does not come from a released dead letter, if there is one."""
    written = select_rows(rows, sink, "_partition", "_offset")
    letters = select(dead_letter_deltas.c._partition, dead_letter_deltas.c._offset).where(*taken)
    # Not a join: the planner expects the filter on error text to match one row, and would choose a nested loop.
    result = conn.execute(written.except_(letters).limit(1)).first()
    return None if result is None else not_released(*result)


def not_released(partition: int, offset: int) -> str:
    """Describe a row of a release whose record is not among the released dead letters."""
    return f"partition {partition}, offset {offset} is not among the dead letters being released"


def _written_by(stored: Table, rows: Rows) -> tuple[sa.ColumnElement[bool], ...]:
    """Return the conditions for the given writers' rows. The txid is included because it is indexed."""
    return stored.c._txid == rows.txid, stored.c._writer == sa.any_(_bigints(rows.writers))


def _bigints(numbers: Sequence[int]) -> sa.Cast[Sequence[int]]:
    return cast(list(numbers), ARRAY(sa.BigInteger))
