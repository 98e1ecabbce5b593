"""Splits record batches by topic, and rejects the records of topics that have no route."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import pyarrow as pa

from ratchet.formats.envelope import HIDDEN, Envelope, Opened
from ratchet.formats.raw import Bytes
from ratchet.ledger.topics import PER_TOPIC, Topics
from ratchet.spec.source import Topic

NO_ROUTE = "the spec has no route for this topic"


def split_by_topic(batch: pa.RecordBatch, topics: Topics) -> Iterator[tuple[str, pa.RecordBatch]]:
    """Yield each topic's name and its records, in their original order."""
    numbers = batch.column("_partition").to_numpy() // PER_TOPIC
    present = np.unique(numbers).tolist()
    for number in present:
        yield topics.names[number], batch if len(present) == 1 else batch.filter(pa.array(numbers == number))


def reject_unrouted(topic: str, batch: pa.RecordBatch) -> Opened:
    """Make every record a dead letter. They were planned by a version of the spec that had the route."""
    opened = Envelope(Topic(topic, value=Bytes("payload binary")), was_committed=True).open(batch)
    records = pa.concat_batches([opened.rows.select([*HIDDEN]), opened.dead.select([*HIDDEN])])
    dead = records.append_column("error", pa.array([NO_ROUTE] * records.num_rows, pa.string()))
    return Opened(opened.rows.slice(0, 0), dead, opened.empty, frozenset(), {}, 0)
