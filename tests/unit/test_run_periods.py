"""How a DAG run's period, request time and note are derived."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from airflow.serialization.serialized_objects import DagSerialization
from uuid6 import uuid7

from ratchet.airflow.factory import make_dag
from ratchet.airflow.notes import merged
from ratchet.airflow.periods import backfill_period, explicit_period, requested_at
from ratchet.errors import SettingsError, SpecError
from tests.backfill.specs import spec


@pytest.mark.parametrize(
    ("schedule", "start", "hours"),
    [("@daily", "2025-03-30", 23), ("@daily", "2025-10-26", 25), ("0 6 * * 1-5", "2025-06-06 06:00", 72)],
)
def test_period_lasts_until_the_next_run(schedule, start, hours):
    at = datetime.fromisoformat(start).replace(tzinfo=ZoneInfo("Europe/Berlin")).astimezone(UTC)
    run = SimpleNamespace(run_type="backfill", logical_date=at, data_interval_start=at, data_interval_end=at)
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
        explicit_period({"params": params, "dag_run": SimpleNamespace(run_type=run_type)}, spec("a"))


def test_request_time_comes_from_the_task_instance_id():
    assert abs(requested_at({"ti": SimpleNamespace(id=uuid7())}) - datetime.now(UTC)) < timedelta(minutes=1)
    assert requested_at({"ti": SimpleNamespace(id=uuid4())}) is None


def test_note_keeps_the_users_text():
    assert merged(merged("ticket 7", "failed") + "\n\nfixed", "complete") == "ticket 7\n\nfixed\n\nratchet: complete"
    assert len(merged("ticket 7", "x" * 2000)) == 1000
    assert merged("y" * 995, "complete") == "y" * 995
