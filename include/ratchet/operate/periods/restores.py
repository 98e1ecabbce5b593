"""Restates periods after a restore or failover has removed events that were already announced."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Connection, func, select

from ratchet.errors import NotMigrated
from ratchet.ledger import schema
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import PeriodState
from ratchet.ledger.schema import period_events
from ratchet.ledger.times import periods
from ratchet.spec.pipeline import Pipeline

_RESTORE = "restore"


def reconcile(ledger: Ledger, pipeline: str, newest: Mapping[str, Any]) -> bool:
    """Restate all periods if the ledger lacks the newest announced event, and return whether it does."""
    with ledger.begin() as conn:
        if periods.has_event(conn, pipeline, newest["event_id"], newest.get("event_uid")):
            return False
        # An earlier restore or a reopening restates periods beyond closed_until.
        ends = newest["closed_until"], newest["restated"] and newest["restated"]["until"]
        _restate(conn, pipeline, max(datetime.fromisoformat(end) for end in ends if end))
        # The lost commits may have had the earliest records.
        known = newest.get("closed_from")
        earliest = known and func.least(schema.periods.c.earliest, datetime.fromisoformat(known))
        periods.change(conn, pipeline, earliest=earliest)
        return True


def restate_all(ledger: Ledger, spec: Pipeline) -> None:
    """Restate every period that can have been closed by now, for when Airflow has lost its events too."""
    assert spec.close is not None, "the caller selects the pipelines"
    with ledger.begin() as conn:
        _restate(conn, spec.name, spec.close.due_until(conn.execute(select(func.now())).scalar_one(), spec.timezone))


def record_reclosing(conn: Connection, state: PeriodState, until: datetime) -> None:
    """Restate the periods of a closing that were closed before a restore, because their results may differ now."""
    start, end = state.closed_until, _restated_until(conn, state.pipeline)
    if end and (start is None or start < end):
        periods.record(conn, state.pipeline, "reclose", start, min(end, until), None)


def _restate(conn: Connection, pipeline: str, until: datetime) -> None:
    state = periods.read(conn, pipeline, lock=True)
    if state is None:
        raise NotMigrated(f"{pipeline}: the ledger does not close its periods yet. Run `ratchet migrate {pipeline}`.")
    until = max(until, state.closed_until or until)
    unannounced = _restated_until(conn, pipeline, period_events.c.id > state.announced)
    if unannounced is None or unannounced < until:
        periods.record(conn, pipeline, _RESTORE, None, until, None)


def _restated_until(conn: Connection, pipeline: str, *conditions: ColumnElement[bool]) -> datetime | None:
    c = period_events.c
    return conn.scalar(select(func.max(c.until_time)).where(c.pipeline == pipeline, c.kind == _RESTORE, *conditions))
