"""The table of row chunks, which have the rows of single records that a keyed sink's delta does not show.

A chunk is stored in its writer's database transaction and under its number, so orphans are found like those of deltas.
`ratchet.sinks.chunks` encodes and decodes the rows.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple
from zlib import crc32

from sqlalchemy import ColumnElement, Connection, Executable, func, select

from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.schema import row_chunks
from ratchet.ledger.work import ChunkSum, OffsetRange, SliceToken
from ratchet.values.txids import Txids

if TYPE_CHECKING:
    import psycopg

_c = row_chunks.c
_INSERT = (
    "insert into ratchet.row_chunks (pipeline, txid, writer, number, sink, revision, ranges, measures, rows, checksum, "
    "data) values (%s, %s, %s, %s, %s, %s, %s::jsonb, %s, %s, %s, %b)"
)
_DATA = "select data from ratchet.row_chunks where (pipeline, txid, writer, number) = (%s, %s, %s, %s)"


class Chunk(NamedTuple):
    rows: int
    measures: Sequence[str] | None
    data: bytes


def store(
    conn: Connection,
    token: SliceToken,
    ranges: Sequence[OffsetRange],
    sink: str,
    writer: int,
    number: int,
    chunk: Chunk,
) -> ChunkSum:
    """Insert a chunk in a writer's transaction. Raises psycopg's errors."""
    bounds, stored = json.dumps([[r.partition, r.from_offset, r.until_offset] for r in ranges]), sum_of(chunk)
    measures = chunk.measures and list(chunk.measures)
    values = token.pipeline, token.txid, writer, number, sink, token.revision, bounds, measures, *stored, chunk.data
    _driver(conn).execute(_INSERT, values)
    return stored


def written_by(conn: Connection, pipeline: str, txid: int, writers: Sequence[int]) -> ChunkSum:
    """Add up the chunks of these writers, without reading their data."""
    return ChunkSum(*(int(each or 0) for each in _written_by(conn, pipeline, txid, list(writers)).one()))


@Prebuilt
def _written_by(pipeline: Param, txid: Param, writers: Param) -> Executable:
    conditions = _c.pipeline == pipeline, _c.txid == txid, _c.writer.in_(writers)
    return select(func.sum(_c.rows), func.sum(_c.checksum)).where(*conditions)


def totals(conn: Connection, pipeline: str, sink: str, first: int, last: int) -> dict[tuple[int, int], ChunkSum]:
    """Add up a sink's chunks by txid and revision, without reading their data."""
    query = select(_c.txid, _c.revision, func.sum(_c.rows), func.sum(_c.checksum)).group_by(_c.txid, _c.revision)
    rows = conn.execute(query.where(_c.pipeline == pipeline, _c.sink == sink, _c.txid.between(first, last)))
    return {(txid, revision): ChunkSum(int(count), int(checksum)) for txid, revision, count, checksum in rows}


def txids(conn: Connection, pipeline: str) -> Txids:
    return Txids.of(conn.scalars(select(_c.txid).where(_c.pipeline == pipeline).distinct()))


def read(
    conn: Connection, pipeline: str, txid: int, sink: str, revision: int, ranges: Sequence[OffsetRange] | None = None
) -> Iterator[Chunk | None]:
    """Yield the chunks of a commit, or those that may have rows in `ranges`. A damaged one is None."""
    query = select(_c.writer, _c.number, _c.ranges, _c.rows, _c.measures, _c.checksum).order_by(_c.writer, _c.number)
    query = query.where(_c.pipeline == pipeline, _c.txid == txid, _c.sink == sink, _c.revision == revision)
    for row in conn.execute(query).all():
        if ranges is None or any(_overlaps(r, *each) for r in ranges for each in row.ranges):
            # SQLAlchemy would request hexadecimal text.
            stored = _driver(conn).execute(_DATA, (pipeline, txid, row.writer, row.number), binary=True).fetchone()
            yield Chunk(row.rows, row.measures, stored[0]) if stored and crc32(stored[0]) == row.checksum else None


def discard_writers(conn: Connection, pipeline: str, txid: int, writers: Sequence[int]) -> None:
    _delete(conn, pipeline, _c.txid == txid, _c.writer.in_(writers))


def discard_replaced(
    conn: Connection, pipeline: str, txid: int, revision: int, replaced: Collection[str], writers: Sequence[int]
) -> None:
    """Delete the earlier chunks of the `replaced` sinks, and those of a revision that none of its `writers` wrote."""
    _delete_replaced(conn, pipeline, txid, revision, list(replaced), list(writers))


@Prebuilt
def _delete_replaced(pipeline: Param, txid: Param, revision: Param, sinks: Param, writers: Param) -> Executable:
    is_obsolete = ((_c.revision < revision) & _c.sink.in_(sinks)) | (_c.revision == revision)
    return row_chunks.delete().where(_c.pipeline == pipeline, _c.txid == txid, is_obsolete, _c.writer.not_in(writers))


def discard(conn: Connection, pipeline: str, first: int, last: int, *, except_sinks: Collection[str] = ()) -> None:
    """Delete the chunks of transactions that can no longer be revised."""
    _delete(conn, pipeline, _c.txid.between(first, last), _c.sink.not_in(except_sinks))


def discard_sinks(conn: Connection, pipeline: str, first: int, last: int, sinks: Collection[str]) -> None:
    """Delete these sinks' chunks of transactions that are being replayed."""
    _delete(conn, pipeline, _c.txid.between(first, last), _c.sink.in_(sinks))


def _delete(conn: Connection, pipeline: str, *conditions: ColumnElement[bool]) -> None:
    conn.execute(row_chunks.delete().where(_c.pipeline == pipeline, *conditions))


def _driver(conn: Connection) -> psycopg.Connection[Any]:
    # Reading a spec imports this module, and must not load psycopg.
    from ratchet.ledger.connection import driver_of

    return driver_of(conn)


def sum_of(chunk: Chunk) -> ChunkSum:
    return ChunkSum(chunk.rows, crc32(chunk.data))


def _overlaps(wanted: OffsetRange, partition: int, from_offset: int, until_offset: int) -> bool:
    return wanted.partition == partition and wanted.from_offset < until_offset and from_offset < wanted.until_offset
