"""The progress of closing periods, and the log of closings and restatements.

A pipeline's row in `periods` is locked after its row in `pipelines`, and orders its events.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from uuid import NAMESPACE_URL, uuid5

from sqlalchemy import Connection, func, insert, select, update

from ratchet.ledger.rows import PeriodState
from ratchet.ledger.schema import period_events, periods, pipelines
from ratchet.ledger.times import period_times
from ratchet.ledger.times.cutoff import Cutoff
from ratchet.ledger.times.period_times import ALL_TIMES, NO_START
from ratchet.spec.calendar import Calendar
from ratchet.values.time_spans import Spans, from_micros, to_micros
from ratchet.values.txids import Txids

CLOSE = "close"
"""The kind of event that closes periods. All others are restatements."""
NOT_CLOSING = dict.fromkeys(("closing_until", "source", "offsets", "after_txid"))


def read(conn: Connection, pipeline: str, *, lock: bool = False) -> PeriodState | None:
    """Return the pipeline's progress, or None if it was never migrated with `close`."""
    query = select(periods).where(periods.c.pipeline == pipeline)
    return PeriodState.one_or_none(conn.execute(query.with_for_update() if lock else query))


def change(conn: Connection, pipeline: str, **values: object) -> PeriodState:
    statement = update(periods).where(periods.c.pipeline == pipeline).values(values)
    return PeriodState.one(conn.execute(statement.returning(periods)))


def set_cutoff(conn: Connection, pipeline: str, cutoff: Cutoff | None) -> None:
    """Set the cutoff of the transactions that are allocated from now on. The caller holds the pipeline's lock."""
    conn.execute(update(pipelines).where(pipelines.c.pipeline == pipeline).values(cutoff=cutoff and cutoff.to_json()))


def record(
    conn: Connection,
    pipeline: str,
    kind: str,
    start: datetime | None,
    end: datetime,
    txid: int | None,
    incomplete: Sequence[int] = (),
) -> None:
    """Add an event. The caller has locked the pipeline's progress."""
    values = {"kind": kind, "from_time": start, "until_time": end, "txid": txid, "incomplete": list(incomplete)}
    conn.execute(insert(period_events).values(pipeline=pipeline, **values))


def event_uid(pipeline: str, event_id: int, recorded_at: datetime) -> str:
    """Return an event's unique id. A restored ledger reuses event ids, but not at the same microsecond."""
    timestamp = recorded_at.astimezone(UTC).isoformat()
    return str(uuid5(NAMESPACE_URL, f"x-ratchet://{pipeline}/closed/{event_id}/{timestamp}"))


def has_event(conn: Connection, pipeline: str, event_id: int, uid: str | None) -> bool:
    """Return whether the ledger has an announced event. Earlier releases announced no `uid`."""
    c = period_events.c
    recorded_at = conn.scalar(select(c.at).where(c.pipeline == pipeline, c.id == event_id))
    return recorded_at is not None and uid in (None, event_uid(pipeline, event_id, recorded_at))


def calendar_of(state: PeriodState) -> Calendar:
    return Calendar(state.every, state.timezone)


def lower_bound(times: Spans, limit: datetime) -> datetime | None:
    """Return the earliest of these times and `limit`, or None if they have no start that a calendar can round."""
    earliest = min([limit, *(from_micros(first) for first, _ in times)])
    return earliest if earliest.year > 1 else None


def announced_incomplete(conn: Connection, pipeline: str, txids: Txids) -> Spans:
    """Return the periods whose closing listed one of these transactions as incomplete."""
    c = period_events.c
    query = select(c.from_time, c.until_time, c.incomplete).where(c.pipeline == pipeline, c.kind == CLOSE)
    return tuple(
        (to_micros(start) if start else NO_START, to_micros(until) - 1)
        for start, until, listed in conn.execute(query.where(c.txid >= txids.first, func.cardinality(c.incomplete) > 0))
        if any(txid in txids for txid in listed)
    )


def reopen(conn: Connection, pipeline: str) -> PeriodState:
    """Revoke all closings with a restatement. The cutoff stays, so that no late record is loaded yet."""
    restate_unbounded(conn, pipeline, "reopen")
    return change(conn, pipeline, closed_until=None, due_at=None, **NOT_CLOSING)


def restate_unbounded(conn: Connection, pipeline: str, kind: str) -> None:
    """Restate all closed time, including that before the first record that the ledger knows."""
    state = read(conn, pipeline, lock=True)
    if state and state.closed_until:
        record(conn, pipeline, kind, None, state.closed_until, None)


def restate_erasure(conn: Connection, pipeline: str, txids: Txids) -> None:
    state = read(conn, pipeline, lock=True)
    if state and state.time_column and state.closed_until:
        restate(conn, pipeline, "erase", period_times.loaded(conn, pipeline, state.time_column, txids))


def restate_fill(conn: Connection, pipeline: str, txids: Txids) -> None:
    """Restate the periods of the transactions that a destination has received late, and those that listed them."""
    state = read(conn, pipeline, lock=True)
    if state and state.time_column and state.closed_until:
        affected = period_times.with_successors(conn, pipeline, txids)
        times = period_times.loaded(conn, pipeline, state.time_column, affected)
        restate(conn, pipeline, "fill", times + announced_incomplete(conn, pipeline, txids), txids.last)


def restate(conn: Connection, pipeline: str, kind: str, times: Spans = ALL_TIMES, txid: int | None = None) -> None:
    """Record that the closed periods with these times may change in this database transaction.

    Each run of consecutive periods is one event.
    """
    state = read(conn, pipeline, lock=True)
    if not (state and state.closed_until):
        return
    calendar, runs = calendar_of(state), list[tuple[datetime | None, datetime]]()
    earliest, closed = to_micros(state.earliest) if state.earliest else NO_START, to_micros(state.closed_until)
    for first, last in sorted((earliest if first == NO_START else first, last) for first, last in times):
        if first > (last := min(last, closed - 1)):
            continue
        start = lower_bound(((first, last),), state.closed_until)
        start, end = start and calendar.start_of(start), min(calendar.end_of(from_micros(last)), state.closed_until)
        if runs and (start is None or start <= runs[-1][1]):
            runs[-1] = runs[-1][0], max(runs[-1][1], end)
        else:
            runs.append((start, end))
    for start, end in runs:
        record(conn, pipeline, kind, start, end, txid)
