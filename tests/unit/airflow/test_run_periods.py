"""How a DAG run's period, request time and note are derived."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from airflow.sdk.timezone import coerce_datetime
from airflow.serialization.serialized_objects import DagSerialization
from uuid6 import uuid7

from ratchet.airflow.factory import make_dag
from ratchet.airflow.periods import (
    backfill_period,
    describe_skipped,
    explicit_period,
    requested_at,
    results_since,
    whole_backfill,
)
from ratchet.errors import SettingsError, SpecError
from tests.acceptance.backfill.specs import spec


@pytest.mark.parametrize(
    ("schedule", "start", "hours"),
    [("@daily", "2025-03-30", 23), ("@daily", "2025-10-26", 25), ("0 6 * * 1-5", "2025-06-06 06:00", 72)],
)
@pytest.mark.parametrize("inherited", [(0, 0), (0, 1), (-24, 0), (0, 168)])
def test_period_lasts_until_the_next_run(schedule, start, hours, inherited):
    at = datetime.fromisoformat(start).replace(tzinfo=ZoneInfo("Europe/Berlin")).astimezone(UTC)
    first, last = (at + timedelta(hours=each) for each in inherited)
    run = SimpleNamespace(run_type="backfill", logical_date=at, data_interval_start=first, data_interval_end=last)
    period = backfill_period({"dag_run": run}, spec("a", schedule=schedule, timezone="Europe/Berlin"))
    assert (period.start, period.end) == (at, at + timedelta(hours=hours))


def test_time_zone_reaches_the_dag_but_not_the_hash():
    berlin = spec("a", schedule="@daily", timezone="Europe/Berlin")
    stored = DagSerialization.to_dict(make_dag(berlin, auto_register=False))["dag"]
    assert stored["timetable"]["__var"]["timezone"] == "Europe/Berlin"
    assert berlin.code_hash == spec("a").code_hash
    with pytest.raises(SpecError, match="not a time zone"):
        spec("a", timezone="Berlin")


@pytest.mark.parametrize("params", [{"replay_to": "2025-03-01"}, {"replay_from": " ", "preview": True}])
@pytest.mark.parametrize(("run_type", "message"), [("manual", "Set replay_from"), ("backfill", "its own date")])
def test_replay_parameters_are_never_ignored(params, run_type, message):
    with pytest.raises(SettingsError, match=message):
        explicit_period({"params": params, "dag_run": SimpleNamespace(run_type=run_type, conf=params)}, spec("a"))


@pytest.mark.parametrize("value", ["true", "false", "", 0, None])
def test_preview_must_be_a_boolean(value):
    run = SimpleNamespace(run_type="manual", conf={"preview": value})
    with pytest.raises(SettingsError, match="true or false"):
        explicit_period({"params": {"replay_from": "2025-03-01"}, "dag_run": run}, spec("a"))


def test_form_has_no_preview_switch():
    params = make_dag(spec("a"), auto_register=False).params
    assert "preview" not in params
    assert all("single runs only" in params.get_param(name).schema["title"] for name in params)


@pytest.mark.parametrize("setting", [None, True, False])
def test_clear_defaults_to_the_latest_bundle(setting):
    arguments = {} if setting is None else {"rerun_with_latest_version": setting}
    dag = make_dag(spec("a", airflow=arguments), auto_register=False)
    if not hasattr(dag, "rerun_with_latest_version"):
        pytest.skip("Airflow 3.2 has no such setting")
    assert dag.rerun_with_latest_version is (setting is not False)


@pytest.mark.parametrize("plan", [{}, {"plan": "interval"}])
@pytest.mark.parametrize(
    ("schedule", "to_date", "start", "end"),
    [
        ("@hourly", "08T00:00", "02 00:00", "08 01:00"),
        ("@hourly", "08T23:59", "02 00:00", "09 00:00"),
        ("@daily", "08T23:59", "02 00:00", "09 00:00"),
        ("0 6 * * *", "08T23:59", "02 06:00", "09 06:00"),
    ],
)
def test_both_ends_of_a_backfill(plan, schedule, to_date, start, end):
    def at(text):
        return coerce_datetime(datetime.fromisoformat(f"2026-03-{text}Z"))

    pipeline = spec("a", schedule=schedule, **plan)
    dag = DagSerialization.from_dict(DagSerialization.to_dict(make_dag(pipeline, auto_register=False)))
    first, *_, last = (
        backfill_period({"dag_run": SimpleNamespace(run_type="backfill", logical_date=run.logical_date)}, pipeline)
        for run in dag.iter_dagrun_infos_between(at("02T00:00"), at(to_date))
    )
    assert (first.start, last.end) == (at(start), at(end))


def test_scheduler_describes_the_whole_backfill():
    times = [f"2025-03-0{day}T23:00:00+00:00" for day in range(1, 6)]
    skipped = {"already exists": {"ranges": [times[:2], [times[3]] * 2], "more": 3}}
    conf = {"ratchet_backfill": {"first": times[0], "last": times[4], "created": times[4], "skipped": skipped}}
    context = {"dag_run": SimpleNamespace(run_type="backfill", conf=conf, clear_number=0)}
    berlin = spec("a", schedule="@daily", timezone="Europe/Berlin")
    assert "2025-03-02 00:00 until 2025-03-07 00:00" in whole_backfill(context, berlin).describe(berlin.timezone)
    assert "skipped 2025-03-02 to 2025-03-03, 2025-03-05 and 3 more" in describe_skipped(context, berlin)[0]
    assert results_since(context).isoformat() == times[4]
    # Airflow can trigger a new run with an earlier one's conf.
    context["dag_run"].run_type = "manual"
    assert whole_backfill(context, berlin) is None and not describe_skipped(context, berlin)


def test_request_time_comes_from_the_task_instance_id():
    assert abs(requested_at({"ti": SimpleNamespace(id=uuid7())}) - datetime.now(UTC)) < timedelta(minutes=1)
    assert requested_at({"ti": SimpleNamespace(id=uuid4())}) is None


@pytest.mark.parametrize("run_type", ["backfill", "manual"])
def test_results_from_before_a_clear_do_not_count_if_the_task_keeps_its_id(run_type):
    ti, cleared = SimpleNamespace(id=uuid7()), datetime.now(UTC) + timedelta(hours=1)
    conf = {"ratchet_backfill": {"created": "2025-01-01T00:00:00+00:00", "queued": cleared.isoformat()}}
    started = cleared + timedelta(hours=run_type == "backfill")
    run = SimpleNamespace(run_type=run_type, conf=conf, clear_number=1, start_date=started)
    assert results_since({"ti": ti, "dag_run": run}) == cleared
