"""Finds the times of already loaded records in this process, without Spark."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

import pyarrow as pa

from ratchet.ledger.topics import Topics
from ratchet.source.range_times import Times
from ratchet.spark.event_times import event_spans
from ratchet.spark.intake import Intake
from ratchet.spark.servers import Servers
from ratchet.spec.event_time import EventColumn
from ratchet.spec.pipeline import Pipeline
from ratchet.values.endpoint import Endpoint
from ratchet.values.time_spans import merged


def event_times_by_txid(
    spec: Pipeline,
    column: EventColumn,
    topics: Topics,
    endpoints: Mapping[str, Endpoint],
    batches: Iterable[tuple[int, pa.RecordBatch]],
) -> defaultdict[int, Times]:
    """Decode batches, each of which comes with its txid, and add up their event times."""
    times, current = defaultdict[int, Times](Times), Times()

    def records() -> Iterator[pa.RecordBatch]:
        nonlocal current
        for txid, batch in batches:
            current = times[txid]
            current.records += len(batch)
            yield batch

    intake = replace(Intake.of(spec, topics, Servers({}, endpoints), None), was_committed=True, exempt_key_fields=None)
    # One call shares the decoders among all transactions. It finishes a batch before it takes the next.
    for opened in intake.decode(records()):
        current.spans = merged([*current.spans, *event_spans(opened, column)])
        if column.name in opened.rows.schema.names:
            current.undecodable += len(opened.dead)
    return times
