"""The tables of kept records: one manifest for each transaction, and the chunks that it names.

A transaction with a manifest is read from its chunks, and never from Kafka. A manifest may have no records. Callers
that insert, replace or delete a manifest hold the pipeline's lock.

Spark's writers are registered in `ratchet.writers`, through which their orphaned chunks are found. Any other writer
must store its chunks and the manifest in one database transaction. `ratchet.source.kept` writes and reads the records.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Connection,
    Numeric,
    any_,
    bindparam,
    cast,
    func,
    select,
    tuple_,
)
from sqlalchemy.dialects.postgresql import ARRAY, insert

from ratchet.ledger.connection import driver_of
from ratchet.ledger.records import kept_schemas, record_erasures
from ratchet.ledger.records.manifest import Chunk, Contents, Entry, Manifest
from ratchet.ledger.schema import SCHEMA, kept_chunks, kept_manifests
from ratchet.values.txids import Txids

RELATION = (SCHEMA, kept_chunks.name)
WRITER_NAME = "kept records"
"""Takes the place of a sink's name in a writer's registration."""
_MANIFEST = select(kept_manifests).filter_by(pipeline=bindparam("pipeline"), txid=bindparam("txid"))
_PAGE = 1_000
_INSERT_CHUNK = (
    "insert into ratchet.kept_chunks (pipeline, txid, partition, first_offset, writer, last_offset, records, checksum, "
    "data) values (%s, %s, %s, %s, %s, %s, %s, %s, %b)"
)


@dataclass(frozen=True)
class Totals:
    """The sum of a pipeline's manifests."""

    txids: Txids
    records: int
    bytes: int


def manifest(conn: Connection, pipeline: str, txid: int) -> Manifest | None:
    row = conn.execute(_MANIFEST, {"pipeline": pipeline, "txid": txid}).mappings().first()
    return None if row is None else Manifest(pipeline, txid, Contents.from_json(dict(row)), row["kept_at"])


def manifests(conn: Connection, pipeline: str, first: int = 1, last: int | None = None) -> Iterator[Manifest]:
    """Yield the manifests from txid `first` to `last`, oldest first, fetching them in pages."""
    m = kept_manifests.c
    query = select(kept_manifests).where(m.pipeline == pipeline).order_by(m.txid).limit(_PAGE)
    query = query if last is None else query.where(m.txid <= last)
    while True:
        rows = conn.execute(query.where(m.txid >= first)).all()
        for row in rows:
            yield Manifest(
                pipeline, row.txid, Contents(tuple(row.writers), row.records, row.bytes, row.checksum), row.kept_at
            )
        if len(rows) < _PAGE:
            return
        first = rows[-1].txid + 1


def totals(conn: Connection, pipelines: Sequence[str]) -> dict[str, Totals]:
    """Return the totals of the pipelines that have manifests. It reads no chunk, so the reader role may call it."""
    m = kept_manifests.c
    sums = func.min(m.txid), func.max(m.txid), func.count(), func.sum(m.records), func.sum(m.bytes)
    rows = conn.execute(select(m.pipeline, *sums).where(m.pipeline.in_(pipelines)).group_by(m.pipeline)).all()
    result: dict[str, Totals] = {}
    for name, first, last, count, records, size in rows:
        txids = Txids.between(first, last)
        # Merging ranges is slow on a long history, and is needed only if there are holes.
        if count < len(txids):
            ranges = select(func.range_agg(func.int8range(m.txid, m.txid + 1))).where(m.pipeline == name)
            txids = Txids(tuple((each.lower, each.upper - 1) for each in conn.scalar(ranges) or ()))
        result[name] = Totals(txids, int(records), int(size))
    return result


def insert_manifest(conn: Connection, new: Manifest) -> bool:
    """Store a manifest. Returns False, and deletes the new one's chunks, if the transaction already has another.

    The same applies if it has erased records, which the new chunks could contain.
    """
    is_erased = record_erasures.count(conn, new.pipeline, new.txid) > 0
    statement = insert(kept_manifests).values(pipeline=new.pipeline, txid=new.txid, **asdict(new.contents))
    if not is_erased and conn.execute(statement.on_conflict_do_nothing().returning(kept_manifests.c.txid)).first():
        return True
    existing = manifest(conn, new.pipeline, new.txid)
    in_use = existing.contents.writers if existing else ()
    discard(conn, new.pipeline, new.txid, [writer for writer in new.contents.writers if writer not in in_use])
    return False


def replace_manifest(conn: Connection, new: Manifest) -> None:
    """Update a manifest after its chunks were rewritten."""
    m = kept_manifests.c
    statement = kept_manifests.update().where(m.pipeline == new.pipeline, m.txid == new.txid)
    conn.execute(statement.values(asdict(new.contents)).returning(m.txid)).one()


def delete(conn: Connection, pipeline: str, txid: int) -> Contents | None:
    """Delete a transaction's manifest, chunks and schema ids. Returns the contents, or None without a manifest."""
    m = kept_manifests.c
    statement = kept_manifests.delete().where(m.pipeline == pipeline, m.txid == txid).returning(kept_manifests)
    row = conn.execute(statement).first()
    if row is None:
        return None
    discard(conn, pipeline, txid, row.writers)
    kept_schemas.delete(conn, pipeline, txid)
    return Contents(tuple(row.writers), row.records, row.bytes, row.checksum)


def store(conn: Connection, pipeline: str, txid: int, chunks: Iterable[Chunk]) -> None:
    """Insert chunks. Raises psycopg's errors."""
    # For values of this size, a binary parameter is faster than COPY.
    for entry, data in chunks:
        driver_of(conn).execute(_INSERT_CHUNK, (pipeline, txid, *entry[:-1], data))


def stored(conn: Connection, pipeline: str, txid: int, writers: Sequence[int]) -> Contents:
    """Add up the chunks that these writers have in the ledger, without reading their data."""
    c = kept_chunks.c
    checksum = cast(c.checksum, Numeric) + c.partition + c.first_offset + c.last_offset
    query = select(c.writer, func.sum(c.records), func.sum(func.octet_length(c.data)), func.sum(checksum))
    rows = conn.execute(query.where(_written_by(pipeline, txid, writers)).group_by(c.writer))
    return sum((Contents((writer,), *map(int, sums)) for writer, *sums in rows), Contents())


def entries(conn: Connection, of: Manifest, partitions: Sequence[int] | None = None) -> Iterator[Entry]:
    """Yield the entries of a manifest's chunks in source order, fetching them in pages."""
    c = kept_chunks.c
    query = select(*(c[name] for name in Entry._fields[:-1]), func.octet_length(c.data))
    query = query.where(_written_by(of.pipeline, of.txid, of.contents.writers))
    query = query if partitions is None else query.where(c.partition.in_(partitions))
    page = query = query.order_by(c.partition, c.first_offset).limit(_PAGE)
    while True:
        rows = [Entry(*row) for row in conn.execute(page)]
        yield from rows
        if len(rows) < _PAGE:
            return
        # The caller may have rewritten the last chunk, which can raise its first offset.
        page = query.where(tuple_(c.partition, c.first_offset) > (rows[-1].partition, rows[-1].last_offset))


def read(conn: Connection, of: Manifest, entry: Entry) -> bytes | None:
    """Return a chunk's data unchecked, or None if it is missing. Raises psycopg's errors."""
    query = (
        "select data from ratchet.kept_chunks "
        "where (pipeline, txid, partition, first_offset, writer) = (%s, %s, %s, %s, %s)"
    )
    # SQLAlchemy would request hexadecimal text.
    row = driver_of(conn).execute(query, (of.pipeline, of.txid, *entry[:3]), binary=True).fetchone()
    return row[0] if row else None


def discard(conn: Connection, pipeline: str, txid: int, writers: Sequence[int]) -> None:
    """Delete the chunks of these writers."""
    conn.execute(kept_chunks.delete().where(_written_by(pipeline, txid, writers)))


def discard_chunk(conn: Connection, of: Manifest, entry: Entry) -> None:
    c = kept_chunks.c
    position = c.partition == entry.partition, c.first_offset == entry.first_offset
    conn.execute(kept_chunks.delete().where(_written_by(of.pipeline, of.txid, [entry.writer]), *position))


def _written_by(pipeline: str, txid: int, writers: Sequence[int]) -> ColumnElement[bool]:
    c = kept_chunks.c
    return (c.pipeline == pipeline) & (c.txid == txid) & (c.writer == any_(cast(list(writers), ARRAY(BigInteger))))
