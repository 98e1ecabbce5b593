"""The state machine for a pipeline with routes.

The drawn sinks form one route. A second topic has one record for each record in partition 2 of the first, and exists
only once it has a record, so it may join at any time.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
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
from ratchet.values.record_set import RecordSet
from tests.ledger.outputs import outputs_of
from tests.ledger.staging import records_of
from tests.proof.timestamps import day_of, time_range

from . import deployment, job, specs
from .job import run_job, selected_days
from .records import Row
from .specs import NAME, pipeline
from .steps import Operator

RECEIPTS, FOLLOWED = "receipts", 2
PARTITION = of_line(1, 0)
ROUTE = Route(Topic(RECEIPTS, value=Text("n bigint")), sinks=[Append(RECEIPTS, columns="n bigint")])


class RoutedOperator(Operator):
    route = ROUTE
    topic_pattern: str | None = None
    skipped = 0
    """The number of records in the second topic before those that follow the first."""

    def __init__(self, *arguments: Any):
        super().__init__(*arguments)
        self.enter_context(patch.object(specs, "pipeline", partial(_pipeline, self)))
        self.enter_context(patch.object(deployment, "run_job", partial(_run_job, self)))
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

    def receipt(self, offset: int) -> Record:
        return Record(-offset, topic=RECEIPTS)

    def followed(self) -> list[tuple[int, int]]:
        """Return the txid and offset of each committed record that has a receipt."""
        return [
            (txid, offset)
            for txid, positions in self.db.plans.items()
            for partition, offset in positions
            if partition == FOLLOWED and (partition, offset) in self.db.committed
        ]

    def compare(self) -> None:
        super().compare()
        self.compare_receipts()

    def compare_receipts(self) -> None:
        expected = [Row(txid, 0, offset, n=-offset) for txid, offset in self.followed()]
        self._compare("second route", RECEIPTS, map(Row.of, self.query("select * from receipts")), expected)


def _pipeline(operator: RoutedOperator, *arguments: Any) -> Pipeline:
    spec = pipeline(*arguments)
    settings = {name: getattr(spec, name) for name in spec.model_fields_set - {"source", "sinks", "transform"}}
    settings["topic_pattern"] = operator.topic_pattern
    return Pipeline(routes=[operator.route, Route(spec.source, sinks=spec.sinks, transform=spec.transform)], **settings)


def _first_topic(work: SliceWork) -> SliceWork:
    return replace(work, ranges=tuple(r for r in work.ranges if r.topic == NAME))


def _first_topic_outputs(spec: Pipeline, records: list[Record], *arguments: Any) -> Any:
    return outputs_of(spec, [replace(record, topic=NAME) for record in records], *arguments)


def _run_job(operator: RoutedOperator, ledger: Ledger, spec: Pipeline, work: SliceWork, *arguments: Any) -> Vote:
    """Process each topic's ranges as a separate task."""
    positions = records_of(ledger, work)
    vote = run_job(ledger, spec, _first_topic(work), *arguments)
    offsets = [offset for partition, offset in positions if partition == PARTITION]
    if work.selection:
        offsets = [offset for offset in offsets if day_of(FOLLOWED, offset - operator.skipped) in selected_days(work)]
        vote, work = (
            replace(vote, selected=vote.selected | RecordSet({PARTITION: offsets})),
            replace(work, selection=None),
        )
    if offsets:
        records = [operator.receipt(offset - operator.skipped) for offset in offsets]
        sink = sink_of(spec, operator.route.sinks[0].name)
        with Writer(
            Into(ledger.url, work.token, work.ranges, work.relations, work.source), Tag(1, 0), [sink]
        ) as writer:
            if rows := outputs_of(spec, records, work, offsets=offsets).get(sink.name):
                writer.write(sink, rows)
            written = [each for each in writer.finish().values() if each.rows]
            vote = replace(vote, sinks={**vote.sinks, sink.name: vote_for(written)})
    times = time_range((FOLLOWED, at[1] - operator.skipped) if at[0] == PARTITION else at for at in positions)
    return replace(vote, records=len(positions), ranges=work.ranges, **times)
