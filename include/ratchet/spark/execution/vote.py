"""Turns the results of a slice's tasks into its vote."""

from __future__ import annotations

from ratchet.features.mirrors.mirrors import mirrors_of
from ratchet.features.times import event_times
from ratchet.ledger.work import SinkVote, SliceWork, Vote
from ratchet.spark.execution.tally import Tally
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline


def vote_of(
    spec: Pipeline,
    work: SliceWork,
    sinks: dict[str, SinkVote],
    tally: Tally,
    application: str,
    code_hash: str | None = None,
) -> Vote:
    """Return the vote without what only a Spark job knows: the positions reached in Kafka, and its timings.

    `code_hash` saves computing the spec's.
    """
    return Vote(
        records=sum(tally.records.values()),
        ranges=work.ranges,
        sinks=sinks,
        dead_letters=sinks[DEAD_LETTERS].rows,
        reached={},
        code_hash=code_hash or spec.code_hash,
        application_id=application,
        seconds={},
        cut=tally.cut,
        earliest=tally.earliest,
        latest=tally.latest,
        event_times=event_times.vote_of(spec.event_column, tally.event_spans, spec.close, tally.period_spans),
        drift=tally.stored_drift,
        sightings=tally.stored_sightings if any(mirrors_of(spec)) else (),
        field_history=tally.stored_fields,
        kept=tally.kept if work.keeps else None,
        schemas=tally.schemas,
        warnings=tally.warnings,
        selected=tally.selected if work.selection else None,
    )
