"""Chunks: encoded rows that wait in the ledger because their destination cannot stage them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from sqlalchemy import Connection, delete, exists, func, select

from ratchet.ledger.connection import Ledger, driver_of
from ratchet.ledger.schema import chunks, destinations, pipelines, steps, transactions
from ratchet.ledger.states import State
from ratchet.ledger.work import SliceToken

_INSERT = (
    "insert into ratchet.chunks "
    "(pipeline, sink, txid, epoch, partition, first_offset, last_offset, writer, number, rows, checksum, data) "
    "values (%s, %s, %s, %s, %s, %s, %s, %s, %s, %s, %s, %b)"
)


class Entry(NamedTuple):
    """Describes a chunk, whose rows come from one source partition. Entries sort in source order."""

    partition: int
    first_offset: int
    last_offset: int
    writer: int
    number: int
    rows: int
    checksum: int


Chunk = tuple[Entry, bytes]


def store(conn: Connection, token: SliceToken, sink: str, written: Sequence[Chunk]) -> None:
    """Insert chunks in a writer's transaction. Raises psycopg's errors."""
    for entry, data in written:
        driver_of(conn).execute(_INSERT, (token.pipeline, sink, token.txid, token.epoch, *entry, data))


def entries(conn: Connection, pipeline: str, writers: Sequence[int]) -> list[Entry]:
    """List the chunks of these writers in source order."""
    c = chunks.c
    query = select(*(c[name] for name in Entry._fields)).where(c.pipeline == pipeline, c.writer.in_(writers))
    return sorted(Entry(*row) for row in conn.execute(query))


def read(conn: Connection, pipeline: str, entry: Entry) -> bytes:
    """Return the data of a chunk that was listed in the same snapshot. Raises psycopg's errors."""
    query = "select data from ratchet.chunks where pipeline = %s and writer = %s and number = %s"
    # SQLAlchemy would request hexadecimal text.
    ((data,),) = driver_of(conn).execute(query, (pipeline, entry.writer, entry.number), binary=True)
    return data


def discard_finished(ledger: Ledger, pipeline: str) -> int:
    """Delete the chunks of epochs that can no longer be committed or published, and return the number of writers."""
    c, t, s, d = chunks.c, transactions.c, steps.c, destinations.c
    same_epoch = t.pipeline == pipeline, t.txid == c.txid, t.epoch == c.epoch
    is_undecided = exists().where(*same_epoch, t.state.in_([State.OPEN, State.PREPARED]))
    is_unpublished = exists().where(
        *same_epoch,
        (s.pipeline == pipeline) & (s.txid == t.txid) & (s.revision == t.revision),
        (d.pipeline == pipeline) & (d.sink == c.sink) & d.direct & (d.step < s.step),
        (pipelines.c.pipeline == pipeline) & (pipelines.c.pruned < t.txid),
    )
    with ledger.begin() as conn:
        if not conn.execute(select(exists().where(c.pipeline == pipeline))).scalar_one():
            return 0
        # Concurrent deletions could deadlock.
        conn.execute(select(func.pg_advisory_xact_lock(func.hashtextextended(f"ratchet chunks {pipeline}", 0))))
        finished = delete(chunks).where(c.pipeline == pipeline, ~is_undecided, ~is_unpublished)
        return len(set(conn.execute(finished.returning(c.writer)).scalars()))
