"""The progress of closing periods, and the log of closings and restatements.

A pipeline's row in `periods` is locked after its row in `pipelines`, and orders its events.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from uuid import NAMESPACE_URL, uuid5

from sqlalchemy import Connection, DateTime, func, insert, select, update

from ratchet.ledger.cutoff import Cutoff
from ratchet.ledger.rows import PeriodState
from ratchet.ledger.schema import period_events, periods, pipelines, transactions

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


def earliest_time(conn: Connection, pipeline: str, txid: int) -> datetime | None:
    """Return a lower bound for the records of `txid` and all later transactions, or None if there is none."""
    state, c = read(conn, pipeline), transactions.c
    if state is None or state.time_column is None:
        return None
    query = select(func.min(c.cutoff["time"].astext.cast(DateTime(timezone=True))))
    is_bounded = func.bool_and(c.cutoff["column"].astext.is_not_distinct_from(state.time_column))
    is_unpruned = func.min(c.txid) == txid
    return conn.scalar(
        query.where(c.pipeline == pipeline, c.txid >= txid, c.revision == 0).having(is_bounded, is_unpruned)
    )


def reopen(conn: Connection, pipeline: str) -> PeriodState:
    """Revoke all closings with a restatement. The cutoff stays, so that no late record is loaded yet."""
    restate(conn, pipeline, "reopen")
    return change(conn, pipeline, closed_until=None, **NOT_CLOSING)


def restate(
    conn: Connection,
    pipeline: str,
    kind: str,
    start: datetime | None = None,
    txid: int | None = None,
    end: datetime | None = None,
) -> None:
    """Record that any closed periods from `start` to `end` may change in this database transaction."""
    state = read(conn, pipeline, lock=True)
    until = min(state.closed_until, end or state.closed_until) if state and state.closed_until else None
    if until and (start is None or start < until):
        record(conn, pipeline, kind, start, until, txid)
