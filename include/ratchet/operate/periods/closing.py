"""Closes the periods whose lateness has passed. Every step can be repeated or overlap with itself."""

from __future__ import annotations

from dataclasses import asdict, replace
from datetime import datetime

from sqlalchemy import Connection, func, select

from ratchet.errors import NotMigrated
from ratchet.ledger import steps
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import PeriodState, PipelineState
from ratchet.ledger.schema import destinations
from ratchet.ledger.schema import steps as commits
from ratchet.ledger.times import period_times, periods
from ratchet.ledger.times.cutoff import Cutoff
from ratchet.ledger.transactions import lock_pipeline, read_line
from ratchet.operate.periods.restores import record_reclosing
from ratchet.protocol import due
from ratchet.protocol.offsets import generations, topics
from ratchet.protocol.plan import check_readable, course_of
from ratchet.source.offsets import TopicOffsets
from ratchet.spec.pipeline import Pipeline
from ratchet.status.periods.incomplete import incomplete_txids
from ratchet.values.txids import Txids


def advance(
    ledger: Ledger, spec: Pipeline, kafka_offsets: due.KafkaOffsets, now: datetime | None = None
) -> PeriodState:
    """Take the next closing as far as it can go, and return the progress. `now` replaces the ledger's clock.

    1. Read the clock and then Kafka's high watermarks, below which is every record that arrived in time.
    2. Once those offsets are planned, give all later transactions the cutoff.
    3. Once the transactions without that cutoff are committed and delivered, close the periods.

    Nothing closes before the first commit, so that a new pipeline can load its history.
    """
    assert spec.close is not None, "the caller selects the pipelines"
    calendar = spec.close.calendar(spec.timezone)
    with ledger.begin() as conn:
        state = periods.read(conn, spec.name, lock=True)
        if state is None or state.time_column != spec.close.column:
            raise NotMigrated(
                f"{spec.name}: the ledger does not close periods by column {spec.close.column} yet. "
                f"Run `ratchet migrate {spec.name}`."
            )
        due_at = calendar.end_of(state.closed_until) + spec.close.lateness if state.closed_until else state.due_at
        if due_at is None and (pipeline := read_line(conn, spec.name)) and pipeline.head:
            due_at = func.clock_timestamp()
        state = periods.change(conn, spec.name, checked_at=func.clock_timestamp(), due_at=due_at, **asdict(calendar))
        if spec.close.reopen:
            return periods.reopen(conn, spec.name)
    until = state.closing_until or spec.close.due_until(now or state.checked_at, spec.timezone)
    if state.closed_until and until <= state.closed_until:
        return state
    if state.after_txid is None:
        state = _cut_off(ledger, spec, state, Cutoff.of(spec.close, spec.timezone, until), kafka_offsets)
    if state.after_txid is None:
        return state
    with ledger.begin() as conn:
        pipeline = _lock_unchanged(conn, state)
        if pipeline is None or pipeline.head < state.after_txid or not is_delivered(conn, spec.name, state.after_txid):
            return state
        incomplete = incomplete_txids(conn, spec, pipeline, state.closed_until, state.after_txid)
        record_reclosing(conn, state, until)
        periods.record(conn, spec.name, periods.CLOSE, state.closed_until, until, state.after_txid, incomplete)
        if state.closed_until is None:
            times = period_times.loaded(conn, spec.name, spec.close.column, Txids.between(1, pipeline.head))
            periods.change(conn, spec.name, earliest=periods.lower_bound(times, min(state.earliest or until, until)))
        due_at = calendar.end_of(until) + spec.close.lateness
        return periods.change(conn, spec.name, closed_until=until, due_at=due_at, **periods.NOT_CLOSING)


def is_delivered(conn: Connection, pipeline: str, txid: int) -> bool:
    """Return whether attached destinations and direct sinks have the commits up to `txid`, and all revisions."""
    d, c = destinations.c, commits.c
    oldest = select(func.min(d.step)).where(d.pipeline == pipeline, d.detached_at.is_(None)).scalar_subquery()
    pending = conn.execute(select(c.txid, c.revision).where(c.pipeline == pipeline, c.step > oldest)).all()
    unpublished = steps.unpublished(conn, pipeline, abandoned=False)
    return not any(each.revision or each.txid <= txid for each in (*pending, *unpublished))


def _cut_off(
    ledger: Ledger, spec: Pipeline, state: PeriodState, cutoff: Cutoff, kafka_offsets: due.KafkaOffsets
) -> PeriodState:
    with ledger.snapshot() as conn:
        before = read_line(conn, spec.name)
        if before is None or not before.head:
            return state
        known, course = generations.known(conn, before), course_of(conn, before)
    offsets = kafka_offsets(None, known.logs)
    # The planned offsets of a recreated or truncated log say nothing about its present records.
    topics.check(spec, before.topics, offsets.topics)
    check_readable(spec.name, course, offsets)
    with ledger.begin() as conn:
        pipeline = _lock_unchanged(conn, state)
        if pipeline is None or (pipeline.source, pipeline.topics) != (before.source, before.topics):
            return state
        # The first observation is kept, because a backlog would never catch up with newer ones.
        if state.source != pipeline.source:
            observed = [(*offsets.topics.place(partition), end) for partition, end in _high_watermarks(offsets).items()]
            state = periods.change(conn, spec.name, closing_until=cutoff.time, source=pipeline.source, offsets=observed)
            if due.is_tracked(spec):
                due.mark_due(conn, pipeline, offsets.of(range(len(pipeline.topics))))
        if not _is_planned(conn, pipeline, state, offsets):
            return state
        periods.set_cutoff(conn, spec.name, cutoff)
        return periods.change(conn, spec.name, after_txid=pipeline.last_txid)


def _high_watermarks(offsets: TopicOffsets) -> dict[int, int]:
    return {partition: max(stable, offsets.end.get(partition, 0)) for partition, stable in offsets.stable.items()}


def _is_planned(conn: Connection, pipeline: PipelineState, state: PeriodState, offsets: TopicOffsets) -> bool:
    """Return whether plans cover the observed offsets that Kafka still has, also in topics that have yet to join."""
    observed = {(topic, partition): end for topic, partition, end in state.offsets or ()}
    joining = offsets.of(topics.added(pipeline.topics, offsets.topics)).beginning
    planned = joining | course_of(conn, topics.as_joined(pipeline, offsets)).taken
    return all(
        planned.get(partition, 0) >= min(end, observed.get(offsets.topics.place(partition), 0))
        for partition, end in _high_watermarks(offsets).items()
    )


def _lock_unchanged(conn: Connection, state: PeriodState) -> PipelineState | None:
    """Lock and return the pipeline, or return None if another process has changed its progress."""
    pipeline = lock_pipeline(conn, state.pipeline)
    current = periods.read(conn, state.pipeline, lock=True)
    is_same = current and replace(current, checked_at=state.checked_at, announced=state.announced) == state
    return pipeline if is_same else None
