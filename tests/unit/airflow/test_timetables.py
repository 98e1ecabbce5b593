"""The runs that Airflow schedules for a pipeline, and those that it creates for a Backfill."""

from datetime import UTC, date, datetime, time, timedelta
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest
from airflow.exceptions import AirflowTimetableInvalid
from airflow.serialization.serialized_objects import DagSerialization

from ratchet import Arrivals
from ratchet.airflow.factory import make_dag
from ratchet.airflow.periods import backfill_period
from ratchet.errors import SpecError
from tests.acceptance.backfill.specs import spec

BERLIN = "Europe/Berlin"
ZONES = ["UTC", BERLIN, "Europe/London", "America/New_York", "Asia/Kolkata", "Pacific/Auckland", "Pacific/Honolulu"]
KINDS = {
    "neither": {},
    "once": {"schedule": "@once"},
    "schedule": {"schedule": "@daily"},
    "interval": {"schedule": "@daily", "plan": "interval"},
    "arrivals": {"runs": Arrivals()},
    "both": {"runs": Arrivals(), "schedule": "@daily"},
}
DAY_END = time(23, 59, 59, 999000)


def stored(pipeline):
    """Return the DAG as Airflow's scheduler and API server see it."""
    return DagSerialization.from_dict(DagSerialization.to_dict(make_dag(pipeline, auto_register=False)))


def periods(pipeline, first, last, dag=None):
    runs = (dag or stored(pipeline)).iter_dagrun_infos_between(first, last)
    contexts = ({"dag_run": SimpleNamespace(run_type="backfill", logical_date=run.logical_date)} for run in runs)
    return [(period.start, period.end) for period in (backfill_period(each, pipeline) for each in contexts)]


def at(day, zone, clock=time(0)):
    return datetime.combine(day, clock, ZoneInfo(zone)).astimezone(UTC)


def days(first, count, zone):
    return [(at(first + timedelta(days=n), zone), at(first + timedelta(days=n + 1), zone)) for n in range(count)]


@pytest.mark.parametrize("kind", KINDS)
def test_every_pipeline_is_backfilled_by_local_day(kind):
    pipeline, day = spec("a", timezone=BERLIN, **KINDS[kind]), date(2025, 3, 29)
    assert stored(pipeline).timetable.periodic
    assert periods(pipeline, at(day, "UTC"), at(date(2025, 3, 31), "UTC", DAY_END)) == days(day, 3, BERLIN)


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("zone", [*ZONES, "America/Santiago"])
def test_the_form_selects_the_same_days_in_every_browser(zone):
    pipeline = spec("a", timezone=zone)
    dag = stored(pipeline)
    # Clocks change within the longer ranges. In Santiago, 7 September has no midnight.
    for day, count in (date(2025, 1, 15), 1), (date(2025, 3, 8), 2), (date(2025, 3, 30), 1), (date(2025, 9, 6), 3):
        for browser in (*ZONES, zone):
            # The form of Airflow 3.2 needs a time, and later ones default to the day's end.
            for clock in (DAY_END, time(23, 59), time(0)):
                first, last = at(day, browser), at(day + timedelta(days=count - 1), browser, clock)
                assert periods(pipeline, first, last, dag) == days(day, count, zone), (day, browser, clock)


@pytest.mark.parametrize(
    ("schedule", "runs", "hour"), [("@hourly", 23, 0), ("30 0 * * *", 1, 0), ("0 22 * * *", 1, 22)]
)
@pytest.mark.parametrize("browser", ["UTC", "Asia/Kolkata", "America/New_York"])
def test_dates_without_times_select_the_runs_of_the_local_day(schedule, runs, hour, browser):
    day = date(2025, 3, 30)
    selected = periods(spec("a", schedule=schedule, timezone=BERLIN), at(day, browser), at(day, browser, DAY_END))
    starts = [start.astimezone(ZoneInfo(BERLIN)) for start, _ in selected]
    assert len(starts) == runs and {start.date() for start in starts} == {day} and starts[0].hour == hour


@pytest.mark.parametrize(
    ("schedule", "first", "last", "starts"),
    [
        ("@hourly", "02T00:00Z", "02T00:00Z", ["02T00:00Z"]),
        ("@hourly", "02T00:00Z", "02T01:59:59.999Z", ["02T00:00Z", "02T01:00Z"]),
        ("0 1 * * *", "02T00:00Z", "03T00:00Z", ["02T00:00Z", "03T00:00Z"]),
        ("@daily", "02T00:00+01:00", "02T23:59+01:00", ["01T23:00Z"]),
        ("@daily", "01T23:00Z", "01T23:00Z", ["01T23:00Z"]),
        ("@daily", "02T06:00+01:00", "03T05:59+01:00", ["02T23:00Z"]),
        ("@daily", "02T12:00Z", "03T09:00Z", ["02T23:00Z"]),
    ],
)
def test_exact_times_keep_their_meaning(schedule, first, last, starts):
    first, last, *starts = (datetime.fromisoformat(f"2025-03-{each}") for each in (first, last, *starts))
    assert [start for start, _ in periods(spec("a", schedule=schedule, timezone=BERLIN), first, last)] == starts


@pytest.mark.parametrize("kind", KINDS)
def test_only_a_schedule_starts_runs_by_time(kind):
    dag = stored(spec("a", timezone=BERLIN, **KINDS[kind]))
    first = dag.next_dagrun_info(last_automated_run_info=None)
    if kind in ("neither", "arrivals"):
        assert first is None
    elif kind == "once":
        assert first and dag.next_dagrun_info(last_automated_run_info=first) is None
    else:
        assert first.run_after == at(datetime.now(ZoneInfo(BERLIN)).date(), BERLIN)
    assert bool(dag.timetable.asset_condition) == (kind in ("arrivals", "both"))


def test_airflows_setting_for_data_intervals_applies(monkeypatch):
    monkeypatch.setenv("AIRFLOW__SCHEDULER__CREATE_CRON_DATA_INTERVALS", "True")
    start, end = stored(spec("a", schedule="@daily")).next_dagrun_info(last_automated_run_info=None).data_interval
    assert end == start + timedelta(days=1)


def test_an_invalid_schedule_is_refused_beside_arrivals():
    with pytest.raises(AirflowTimetableInvalid):
        make_dag(spec("a", schedule="daily", runs=Arrivals()), auto_register=False)


def test_arrivals_cannot_plan_by_interval():
    with pytest.raises(SpecError, match='runs: cannot be combined with plan="interval"'):
        spec("a", schedule="@daily", plan="interval", runs=Arrivals())
