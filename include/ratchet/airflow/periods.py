"""The period that a DAG run has to bring up to date, and when the user asked for it."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from ratchet.errors import SettingsError
from ratchet.ledger.period import Period
from ratchet.spec.pipeline import Pipeline


def explicit_period(context: Any, spec: Pipeline) -> Period | None:
    """Return the dates from the trigger form. Raises SettingsError if they are incomplete, ambiguous or reversed."""
    params = context["params"]
    start, end = ((params.get(name) or "").strip() or None for name in ("replay_from", "replay_to"))
    if context["dag_run"].run_type == "backfill" and (start or end or params.get("preview")):
        raise SettingsError(
            f"{spec.name}: a Backfill run replays its own date. Create the Backfill without replay_from, replay_to and "
            "preview, and let it override the parameters of existing runs."
        )
    if start is None:
        if end or params.get("preview"):
            raise SettingsError(f"{spec.name}: replay_to and preview need a start date. Set replay_from.")
        return None
    from ratchet.operate.dates import parse_period

    return parse_period(start, end, spec.timezone, now=context["dag_run"].run_after)


def backfill_period(context: Any, spec: Pipeline) -> Period | None:
    """Return a Backfill run's data interval, or if that is empty, the time from its logical date to the next run's."""
    dag_run = context["dag_run"]
    if dag_run.run_type != "backfill":
        return None
    start, end = dag_run.data_interval_start, dag_run.data_interval_end
    if start and end and start < end:
        return Period(start, end)
    if spec.schedule is None:
        raise SettingsError(f"{spec.name} no longer has a schedule. Trigger a run with replay_from and replay_to.")
    from airflow.sdk.timezone import coerce_datetime
    from airflow.timetables.base import TimeRestriction
    from airflow.timetables.interval import CronDataIntervalTimetable

    start = coerce_datetime(dag_run.logical_date)
    timetable = CronDataIntervalTimetable(spec.schedule, spec.timezone)  # pyright: ignore[reportAbstractUsage]
    following = timetable.next_dagrun_info(
        last_automated_data_interval=None, restriction=TimeRestriction(start.add(seconds=1), None, catchup=True)
    )
    assert following and following.data_interval, "a cron schedule does not end"
    return Period(start, following.data_interval.start)


def requested_at(context: Any) -> datetime | None:
    """Return when the run was created or cleared.

    Tasks are not told which Backfill they belong to. But Airflow gives a task instance a new UUID at those moments,
    and a version 7 UUID starts with its creation time. A retry's is later, which at worst repeats a replay.
    """
    identifier = UUID(str(context["ti"].id))
    return datetime.fromtimestamp((identifier.int >> 80) / 1000, UTC) if identifier.version == 7 else None
