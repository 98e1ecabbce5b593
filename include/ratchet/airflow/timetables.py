"""The timetables of pipelines, which allow a Backfill with or without a schedule, and read its dates as local days."""

# Airflow's Timetable is a protocol, whose optional methods for partitions count as abstract.
# pyright: reportAbstractUsage=false

from __future__ import annotations

import re
from datetime import datetime
from typing import TYPE_CHECKING, Any

from airflow.sdk.timezone import coerce_datetime
from airflow.timetables.base import DagRunInfo, DataInterval, TimeRestriction, Timetable
from airflow.timetables.interval import CronDataIntervalTimetable
from airflow.timetables.simple import OnceTimetable
from airflow.timetables.trigger import CronTriggerTimetable

from ratchet.airflow.local_days import local_days

if TYPE_CHECKING:
    from ratchet.spec.pipeline import Pipeline

_ONCE, _DAILY = "@once", "@daily"
_AT_MIDNIGHT = re.compile(r"0+\s+0+\s|@(?!hourly)")


def timetable_of(spec: Pipeline) -> Timetable:
    """Return the timetable for the spec's `schedule`. Raises AirflowTimetableInvalid if that is no cron expression."""
    from airflow.sdk.configuration import conf

    if spec.plan != "interval" and spec.schedule in (None, _ONCE):
        return Unscheduled(spec.timezone, once=spec.schedule == _ONCE)
    assert spec.schedule is not None, 'plan="interval" needs a schedule'
    has_intervals = spec.plan == "interval" or conf.getboolean("scheduler", "create_cron_data_intervals")
    timetable = (IntervalSchedule if has_intervals else Schedule)(spec.schedule, timezone=spec.timezone)
    # Airflow does not validate a timetable that is combined with an asset.
    timetable.validate()
    return timetable


def next_backfill_date(spec: Pipeline, logical_date: datetime) -> datetime:
    """Return the logical date of the Backfill run that follows one with this date."""
    cron = _DAILY if spec.schedule is None or spec.schedule == _ONCE else spec.schedule
    restriction = TimeRestriction(coerce_datetime(logical_date).add(seconds=1), None, catchup=True)
    timetable = CronDataIntervalTimetable(cron, spec.timezone)
    following = timetable.next_dagrun_info(last_automated_data_interval=None, restriction=restriction)
    assert following and following.data_interval, "a cron schedule does not end"
    return following.data_interval.start


def _is_backfill(restriction: TimeRestriction) -> bool:
    """Pipelines have neither catchup nor an end date, so only a Backfill asks for past runs between two times."""
    return restriction.catchup and restriction.earliest is not None and restriction.latest is not None


class _LocalDates(Timetable):
    """Makes a cron timetable read a Backfill's dates in its own time zone."""

    def next_dagrun_info(
        self, *, last_automated_data_interval: DataInterval | None, restriction: TimeRestriction
    ) -> DagRunInfo | None:
        if _is_backfill(restriction):
            assert restriction.earliest and restriction.latest
            cron = self.serialize()
            at_midnight = _AT_MIDNIGHT.match(cron["expression"]) is not None
            if days := local_days(restriction.earliest, restriction.latest, cron["timezone"], at_midnight=at_midnight):
                start, end = (coerce_datetime(each) for each in days)
                # Airflow 3.2 skips a run at exactly the earliest time if the next day has no midnight.
                restriction = TimeRestriction(start.subtract(seconds=1), end, catchup=True)
        return super().next_dagrun_info(
            last_automated_data_interval=last_automated_data_interval, restriction=restriction
        )


class Schedule(_LocalDates, CronTriggerTimetable):
    """Starts a run at each time of a cron expression."""


class IntervalSchedule(_LocalDates, CronDataIntervalTimetable):
    """Starts a run at the end of each interval between two times of a cron expression."""


class Unscheduled(Timetable):
    """Starts no runs, or a single one with `once`. A Backfill gets a run for each day.

    This is not a cron timetable, because Airflow's calendar would show a planned run on every day.
    """

    def __init__(self, timezone: str, *, once: bool = False):
        self._timezone, self._once = timezone, once
        self.description = f"{'once' if once else 'on demand'}; a Backfill has one run for each day in {timezone}"

    @property
    def summary(self) -> str:
        return _ONCE if self._once else "on demand"

    def serialize(self) -> dict[str, Any]:
        return {"timezone": self._timezone, "once": self._once}

    @classmethod
    def deserialize(cls, data: dict[str, Any]) -> Timetable:
        return cls(**data)

    def infer_manual_data_interval(self, *, run_after: Any) -> DataInterval:
        return DataInterval.exact(run_after)

    def next_dagrun_info(
        self, *, last_automated_data_interval: DataInterval | None, restriction: TimeRestriction
    ) -> DagRunInfo | None:
        if not (_is_backfill(restriction) or self._once):
            return None
        timetable = Schedule(_DAILY, timezone=self._timezone) if _is_backfill(restriction) else OnceTimetable()
        return timetable.next_dagrun_info(
            last_automated_data_interval=last_automated_data_interval, restriction=restriction
        )
