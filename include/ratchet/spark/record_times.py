"""Finds the times of already loaded records in this process, without Spark."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import pyarrow as pa
from sqlalchemy import Connection

from ratchet.ledger.records.manifest import Manifest
from ratchet.ledger.topics import Topics
from ratchet.ledger.work import OffsetRange
from ratchet.source.interval import stamps_of
from ratchet.source.kept import reader
from ratchet.source.letters import Letters
from ratchet.source.range_times import Owners, Times
from ratchet.spark.execution.event_times import event_spans
from ratchet.spark.execution.intake import Intake
from ratchet.spark.servers import Servers
from ratchet.spec.pipeline import Pipeline
from ratchet.values.endpoint import Endpoint
from ratchet.values.time_spans import Spans, merged


def kept_times(
    conn: Connection,
    spec: Pipeline,
    topics: Topics,
    endpoints: Mapping[str, Endpoint],
    owners: Owners,
    manifest: Manifest,
) -> Times:
    """Return the times of one transaction's kept records."""
    return times_by_txid(spec, topics, endpoints, owners, reader.read(conn, manifest))[manifest.txid]


def times_by_txid(
    spec: Pipeline, topics: Topics, endpoints: Mapping[str, Endpoint], owners: Owners, batches: Iterable[Any]
) -> defaultdict[int, Times]:
    """Add up the event times of source batches, or their Kafka timestamps if the spec has no `event_time`."""
    if (column := spec.event_column) is None:
        return owners.times(stamps_of(batches))
    times, current = defaultdict[int, Times](Times), Times()

    def records() -> Iterator[pa.RecordBatch]:
        nonlocal current
        for txid, batch in owners.split(batches):
            current = times[txid]
            current.records += len(batch)
            yield batch

    # One call shares the decoders among all transactions. It finishes a batch before it takes the next.
    for opened in _intake(spec, topics, endpoints).decode(records()):
        current.spans = merged([*current.spans, *event_spans(opened, column)])
        if column.name in opened.rows.schema.names:
            current.undecodable += len(opened.dead)
    return times


def dead_letter_spans(
    conn: Connection,
    spec: Pipeline,
    topics: Topics,
    endpoints: Mapping[str, Endpoint],
    letters: Letters,
    ranges: Sequence[OffsetRange],
) -> Spans:
    """Return the event times of the dead letters that the spec can decode."""
    column, batches = spec.event_column, _intake(spec, topics, endpoints).decode(letters.read_from(conn, ranges))
    assert column is not None, "only event times depend on decoding"
    return merged(span for opened in batches for span in event_spans(replace(opened, dead=opened.dead[:0]), column))


def _intake(spec: Pipeline, topics: Topics, endpoints: Mapping[str, Endpoint]) -> Intake:
    return replace(Intake.of(spec, topics, Servers({}, endpoints), None), was_committed=True, whole_key=False)
