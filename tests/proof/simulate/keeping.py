"""Kept records in a schedule: the simulated records, and the jobs that keep and read them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta

import pyarrow as pa

from ratchet.ledger import writers
from ratchet.ledger.connection import Ledger
from ratchet.ledger.fence import hold_try
from ratchet.ledger.records import kept
from ratchet.ledger.records.manifest import Chunk, Contents
from ratchet.ledger.work import OffsetRange, SliceWork, Tag
from ratchet.source.kept.source import KeptSource
from ratchet.source.kept.writer import ChunkWriter
from ratchet.spec.source import Topic
from ratchet.testing import Record
from tests.proof.kept_records import SimulatedKafka, batch_at
from tests.proof.simulate.logs import Logs, place_of
from tests.proof.timestamps import timestamp

Position = tuple[int, int]
KEEP_RECORDS = timedelta(minutes=20)
RETENTIONS = (KEEP_RECORDS, "forever", None)
CUSTOMERS = ("Zoë", "李雷", "O'Neil")
ABORT_REASONS = ("kept records were erased",)
TOLD = (
    r"^line: kept records of transaction \d+ were erased or deleted while they were read\. ",
    r"^line: the pipeline has no kept records\. ",
    r"^line: a transaction changed during the search, so nothing was erased\. ",
    r"^line: nothing was erased: sink ",
    r"^line: transaction \d+: (skipped: )?some of its rows were erased, and a replay would restore them; ",
    r"^line: transaction \d+(: skipped:)? has erased records that may be among its dead letters, ",
    r"^pipeline line is not in the ledger$",
)
"""The errors that only a schedule with kept records may get."""


def customer_of(position: Position) -> str:
    return CUSTOMERS[sum(position) % len(CUSTOMERS)]


def _batch(positions: Sequence[Position]) -> pa.RecordBatch:
    return batch_at({at: Record({"a": at[1]}, customer_of(at), timestamp=timestamp(*at)) for at in positions})


def kafka_of(logs: Logs, source: Topic) -> SimulatedKafka:
    def fetch(ranges: Sequence[OffsetRange]) -> pa.RecordBatch:
        offsets = [(r, offset) for r in ranges for offset in range(r.from_offset, r.until_offset)]
        return _batch(
            [(r.partition, offset) for r, offset in offsets if (place_of(*r.place), offset) not in logs.empty]
        )

    ids = {name: f"id of {name}" for name in logs.topics}
    return SimulatedKafka(ids, lambda known: logs.asked_by(source)(None, replace(known, may_lack=True)), fetch)


def read(logs: Logs, work: SliceWork) -> list[Position]:
    """Return the records of a load or replay, from its kept records if it has any."""
    if not work.kept:
        return logs.records_of([work])
    batches = KeptSource(work.ledger_url, work.kept, work.ranges).read(work.ranges)
    records = [row for batch in batches for row in batch.to_pylist()]
    positions = [(row["_partition"], row["_offset"]) for row in records]
    assert records == _batch(positions).to_pylist(), f"{work.token} read altered records: {records}"
    return positions


def keep(ledger: Ledger, work: SliceWork, records: Sequence[Position], attempts: int) -> Contents:
    """Store the records once for each Spark attempt, and return the chunks of the last."""
    token, contents = work.token, Contents()
    for attempt in range(attempts if records else 0):
        chunks: list[Chunk] = []
        writer = ChunkWriter(chunks.extend)
        writer.write(_batch(records))
        contents = writer.finish()
        with ledger.begin() as conn:
            writers.register(conn, token, Tag(0, attempt), kept.WRITER_NAME, kept.RELATION, writer.number)
            kept.store(conn, token.pipeline, token.txid, chunks)
            hold_try(conn, token)
    return contents
