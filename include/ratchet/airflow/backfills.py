"""A listener in the scheduler that acts on the state of Backfills, which tasks cannot read."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from itertools import groupby
from typing import Any

from airflow.listeners import hookimpl

from ratchet.airflow.run_launcher import BACKFILL, CANCELLED, PREVIEW, is_pipeline_run

_MAX_SKIPPED_RANGES = 5
_REPORTED_FOR = timedelta(hours=1)
"""How long a failed run is reported, because its replays remain in the queue."""


@hookimpl
def on_dag_run_running(dag_run: Any) -> None:
    if dag_run.backfill_id is not None:
        _drop_inherited_parameters(dag_run)
        if is_pipeline_run(dag_run) and (backfill := _describe_backfill(dag_run)):
            dag_run.conf = {**(dag_run.conf or {}), BACKFILL: backfill}
    elif _is_maintenance(dag_run.dag) and (cancelled := _cancelled_runs(dag_run)):
        dag_run.conf = {**(dag_run.conf or {}), CANCELLED: cancelled}


def _drop_inherited_parameters(dag_run: Any) -> None:
    """Airflow keeps a reused run's `conf` unless the Backfill has its own."""
    if dag_run.conf and is_pipeline_run(dag_run) and not dag_run.backfill.dag_run_conf:
        parameters = {PREVIEW, *dag_run.dag.params}
        dag_run.conf = {name: value for name, value in dag_run.conf.items() if name not in parameters}


def _describe_backfill(dag_run: Any) -> dict[str, Any] | None:
    """Return the Backfill's first and last logical date, the ranges of those with a run, and the others by reason."""
    from airflow.models.backfill import BackfillDagRun
    from sqlalchemy import select
    from sqlalchemy.orm import object_session

    session = object_session(dag_run)
    if session is None:
        return None
    c, conn = BackfillDagRun.__table__.c, session.connection()
    query = select(c.logical_date, c.exception_reason).where(c.backfill_id == dag_run.backfill_id)
    # This is the scheduler's own transaction, which an error must not abort.
    with conn.begin_nested():
        rows = conn.execute(query.order_by(c.logical_date)).all()
    if not rows:
        return None
    skipped: dict[str, dict[str, Any]] = {}
    started: list[list[str]] = []
    for reason, group in groupby(rows, key=lambda row: row.exception_reason):
        dates = [row.logical_date for row in group]
        if not reason:
            started.append([dates[0].isoformat(), dates[-1].isoformat()])
        else:
            entry = skipped.setdefault(reason, {"ranges": [], "more": 0})
            if len(entry["ranges"]) < _MAX_SKIPPED_RANGES:
                entry["ranges"].append([dates[0].isoformat(), dates[-1].isoformat()])
            else:
                entry["more"] += len(dates)
    times = {"first": rows[0].logical_date, "last": rows[-1].logical_date, "created": dag_run.backfill.created_at}
    times["queued"] = dag_run.queued_at or times["created"]
    # A run that is cleared after its Backfill has ended repeats only its own date.
    started = [] if dag_run.backfill.completed_at else started
    return {**{name: time.isoformat() for name, time in times.items()}, "skipped": skipped, "started": started}


def _is_maintenance(dag: Any) -> bool:
    return dag is not None and dag.has_task("upkeep_0") and dag.get_task("upkeep_0").task_type == "UpkeepOperator"


def _cancelled_runs(dag_run: Any) -> list[list[Any]]:
    """List the runs that were active when their Backfill was cancelled. Airflow stops only queued runs."""
    from airflow.models.backfill import Backfill
    from airflow.models.dagrun import DagRun
    from sqlalchemy import select
    from sqlalchemy.orm import object_session

    session = object_session(dag_run)
    if session is None:
        return []
    run, backfill = DagRun.__table__.c, Backfill.__table__.c
    ended_since = (run.end_date > backfill.completed_at) & (run.end_date > datetime.now(UTC) - _REPORTED_FOR)
    query = select(run.dag_id, run.run_id, run.clear_number).where(
        run.backfill_id == backfill.id,
        # Cancelling pauses and completes a Backfill. Otherwise it completes only after its runs.
        backfill.is_paused,
        backfill.completed_at.is_not(None),
        (run.state == "running") | ((run.state == "failed") & ended_since),
    )
    conn = session.connection()
    # This is the scheduler's own transaction, which an error must not abort.
    with conn.begin_nested():
        return [list(row) for row in conn.execute(query)]
