"""Summarizes the closings and restatements that Airflow has not been told about."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from itertools import islice
from typing import Any

from sqlalchemy import RowMapping, select, update

from ratchet.ledger import schema
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import PeriodState
from ratchet.ledger.times import periods
from ratchet.operate.periods import restores
from ratchet.operate.periods.closing import is_delivered

MAX_LISTED = 2_000
"""The number of periods that an event can name."""


def pending(ledger: Ledger, pipeline: str, newest: Mapping[str, Any] | None = None) -> dict[str, Any] | None:
    """Return the `extra` of the next asset event, or None if there is nothing to announce yet.

    `newest` is the `extra` of the last event that was sent. If the ledger has lost it, all periods are restated first.
    """
    extra = _summarize(ledger, pipeline)
    # In the other order, a failover between the two steps would hide the lost event behind a newer one.
    return _summarize(ledger, pipeline) if newest and restores.reconcile(ledger, pipeline, newest) else extra


def _summarize(ledger: Ledger, pipeline: str) -> dict[str, Any] | None:
    c = schema.period_events.c
    with ledger.snapshot() as conn:
        state = periods.read(conn, pipeline)
        if state is None:
            return None
        query = select(schema.period_events).where(c.pipeline == pipeline, c.id > state.announced)
        events = conn.execute(query.order_by(c.id)).mappings().all()
        if not events or not is_delivered(conn, pipeline, max(each["txid"] or 0 for each in events)):
            return None
    # Reopening revokes the closings before it.
    reopened = max((each["id"] for each in events if each["kind"] == "reopen"), default=0)
    closed = [each for each in events if each["kind"] == periods.CLOSE and each["id"] > reopened]
    restated = [each for each in events if each["kind"] != periods.CLOSE]
    return {
        "pipeline": pipeline,
        "timezone": state.timezone,
        "closed_from": state.earliest and periods.calendar_of(state).start_of(state.earliest).isoformat(),
        "closed_until": state.closed_until and state.closed_until.astimezone(UTC).isoformat(),
        "closed": _span(closed),
        "closed_periods": _names(state, closed),
        "restated": _span(restated),
        "restated_periods": _names(state, restated),
        "incomplete": sorted({txid for each in events for txid in each["incomplete"]}),
        "event_id": events[-1]["id"],
        "event_uid": periods.event_uid(pipeline, events[-1]["id"], events[-1]["at"]),
    }


def confirm(ledger: Ledger, pipeline: str, event_id: int, uid: str | None = None) -> None:
    """Record that the events up to this one are announced, unless a restore or a drop has removed it."""
    c = schema.periods.c
    statement = update(schema.periods).where(c.pipeline == pipeline, c.announced < event_id)
    with ledger.begin() as conn:
        if periods.has_event(conn, pipeline, event_id, uid):
            conn.execute(statement.values(announced=event_id))


def _names(state: PeriodState, events: Sequence[RowMapping]) -> list[str] | None:
    """Name the periods of these events, or return None if they are too many or have no known start."""
    calendar, starts = periods.calendar_of(state), set[datetime]()
    for start, until in {(each["from_time"] or state.earliest, each["until_time"]) for each in events}:
        if start is None:
            return None
        if state.closed_until and calendar.start_of(until) < until < state.closed_until:
            # The event was recorded under another calendar.
            until = min(calendar.end_of(until), state.closed_until)
        starts.update(islice(calendar.starts(start, until), MAX_LISTED + 1))
        if len(starts) > MAX_LISTED:
            return None
    return [calendar.name(start) for start in sorted(starts)]


def _span(events: Sequence[RowMapping]) -> dict[str, str | None] | None:
    if not events:
        return None
    starts = [each["from_time"] for each in events]
    return {
        "from": None if None in starts else min(starts).astimezone(UTC).isoformat(),
        "until": max(each["until_time"] for each in events).astimezone(UTC).isoformat(),
    }
