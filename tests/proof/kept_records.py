"""A simulated broker and the maintenance of kept records, for the proofs that run without Kafka and Airflow."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from ratchet import Pipeline
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import OffsetRange
from ratchet.operate.kept import copying, deletion
from ratchet.operate.kept.due import find_due
from ratchet.source.offsets import KnownLogs, TopicOffsets
from ratchet.testing.records import Record, batch_of

UNLIMITED = 3600
"""Seconds that no test reaches."""


def batch_at(records: Mapping[tuple[int, int], Record]) -> pa.RecordBatch:
    """Build a source's batch from records by partition and offset."""
    batch = batch_of(list(records.values()), [offset for _, offset in records])
    index = batch.schema.get_field_index("_partition")
    return batch.set_column(index, batch.field(index), pa.array([partition for partition, _ in records], pa.int32()))


@dataclass(frozen=True)
class SimulatedKafka(AbstractContextManager):
    """The methods of the Kafka client that copying and scanning call."""

    topic_ids: Mapping[str, str]
    offsets_of: Callable[[KnownLogs], TopicOffsets]
    fetch: Callable[[Sequence[OffsetRange]], pa.RecordBatch]

    def __exit__(self, *_: object) -> None:
        pass

    def ids(self, names: Iterable[str]) -> dict[str, str]:
        return {name: self.topic_ids[name] for name in names if name in self.topic_ids}

    def offsets(self, _subscription: object, known: KnownLogs) -> TopicOffsets:
        return self.offsets_of(known)

    def read_records(
        self, ranges: Sequence[OffsetRange], _origins: object, _reader: str, consume: Callable[[Iterator[Any]], Any]
    ) -> Any:
        """Each record is a batch, so that a copy can stop anywhere."""
        records = self.fetch(ranges)
        return consume(records.slice(index, 1) for index in range(len(records)))


def maintain_kept(ledger: Ledger, spec: Pipeline, kafka: SimulatedKafka, seconds: float = UNLIMITED) -> list[str]:
    """Expire and copy as the maintenance DAG does. With 0 seconds, each takes its smallest step."""
    with ledger.begin() as conn:
        if not find_due(conn, [spec]):
            return []
    return [*deletion.expire(ledger, spec, seconds), *copying.copy(ledger, spec, lambda: kafka, seconds=seconds)]
