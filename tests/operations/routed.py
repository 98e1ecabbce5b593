"""The state machine for a pipeline with routes.

The drawn sinks form one route. A second topic has one record for each record in partition 2 of the first, and exists
only once it has a record, so it may join at any time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from ratchet import Append, Pipeline, Route, Text, Topic
from ratchet.ledger.connection import Ledger
from ratchet.ledger.topics import LineTopic, Topics, of_line
from ratchet.ledger.work import SliceWork, Tag, Vote
from ratchet.sinks.lookup import sink_of
from ratchet.sinks.writer import Into, Writer, vote_for
from ratchet.source.offsets import TopicOffsets
from ratchet.testing import Record
from ratchet.testing.run import outputs_of
from tests.ledger.staging import records_of
from tests.proof.timestamps import time_range

from . import deployment, job, specs
from .job import run_job
from .records import Row
from .specs import NAME, pipeline
from .steps import Operator

RECEIPTS, FOLLOWED = "receipts", 2
PARTITION = of_line(1, 0)
ROUTE = Route(Topic(RECEIPTS, value=Text("n bigint")), sinks=[Append(RECEIPTS, columns="n bigint")])


class RoutedOperator(Operator):
    def __init__(self, *arguments: Any):
        super().__init__(*arguments)
        self.enter_context(patch.object(specs, "pipeline", _pipeline))
        self.enter_context(patch.object(deployment, "run_job", _run_job))
        self.enter_context(patch.object(job, "outputs_of", _first_topic_outputs))

    def kafka_offsets(self, *_: object) -> TopicOffsets:
        names, ends = [NAME], dict(enumerate(self.db.produced))
        if ends[FOLLOWED]:
            names, ends = [NAME, RECEIPTS], ends | {PARTITION: ends[FOLLOWED]}
        starts = dict.fromkeys(ends, 0) | dict(enumerate(self.db.log_start))
        return TopicOffsets(Topics(tuple(LineTopic(name, "id") for name in names)), starts, ends)

    def outputs(self, work: SliceWork, *arguments: Any) -> Any:
        return super().outputs(_first_topic(work), *arguments)

    def _command(self, function: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        named = ({**a, "_topic": NAME} if isinstance(a, dict) and "_partition" in a else a for a in arguments)
        return super()._command(function, *named, **options)

    def compare(self) -> None:
        super().compare()
        expected = [
            Row(txid, 0, offset, n=-offset)
            for txid, positions in self.db.plans.items()
            for partition, offset in positions
            if partition == FOLLOWED and (partition, offset) in self.db.committed
        ]
        self._compare("second route", RECEIPTS, map(Row.of, self.query("select * from receipts")), expected)


def _pipeline(*arguments: Any) -> Pipeline:
    spec = pipeline(*arguments)
    settings = {name: getattr(spec, name) for name in spec.model_fields_set - {"source", "sinks", "transform"}}
    return Pipeline(routes=[ROUTE, Route(spec.source, sinks=spec.sinks, transform=spec.transform)], **settings)


def _first_topic(work: SliceWork) -> SliceWork:
    return replace(work, ranges=tuple(r for r in work.ranges if r.topic == NAME))


def _first_topic_outputs(spec: Pipeline, records: list[Record], *arguments: Any) -> Any:
    return outputs_of(spec, [replace(record, topic=NAME) for record in records], *arguments)


def _run_job(ledger: Ledger, spec: Pipeline, work: SliceWork, *arguments: Any) -> Vote:
    """Process each topic's ranges as a separate task."""
    positions = records_of(ledger, work)
    vote = run_job(ledger, spec, _first_topic(work), *arguments)
    if offsets := [offset for partition, offset in positions if partition == PARTITION]:
        records, sink = [Record(-offset, topic=RECEIPTS) for offset in offsets], sink_of(spec, RECEIPTS)
        with Writer(
            Into(ledger.url, work.token, work.ranges, work.relations, work.source), Tag(1, 0), [sink]
        ) as writer:
            writer.write(sink, outputs_of(spec, records, work.txn_time, None, {}, offsets, work)[RECEIPTS])
            vote = replace(vote, sinks={**vote.sinks, RECEIPTS: vote_for(writer.finish().values())})
    times = time_range((FOLLOWED if partition == PARTITION else partition, offset) for partition, offset in positions)
    return replace(vote, records=len(positions), ranges=work.ranges, **times)
