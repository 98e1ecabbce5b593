"""A trial reports scenarios that time out and checks that fail."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from unittest.mock import create_autospec

import pytest

from . import scenarios
from .points import Armoury, Point
from .trial import Trial
from .victim import Victim


@pytest.fixture
def pipeline():
    """An idle pipeline with correct data."""
    victim = create_autospec(Victim, instance=True)
    victim.name = "connect_1"
    victim.unrest.return_value = None
    victim.is_held.return_value = False
    victim.faults.return_value = []
    return victim


@pytest.fixture
def trial(pipeline, tmp_path):
    return lambda scenario, *points, **options: Trial(pipeline, Armoury(tmp_path), scenario, points, -1, **options)


@pytest.mark.parametrize("scenario", ["late", "voided", "aborted"])
def test_timeout_fails_the_listing(trial, monkeypatch, scenario):
    assert trial(scenario).finish() == []
    monkeypatch.setattr(scenarios, "WORKING_SECONDS", 0)
    assert trial(scenario).finish() == ["the scenario timed out: no transaction was partly written within 0 s"]


@pytest.mark.parametrize("scenario", [scenarios.FIRST, "flow"])
def test_expired_hold_fails_the_listing(trial, pipeline, scenario):
    pipeline.is_held.return_value = True
    assert trial(scenario).finish() == ["the scenario timed out: no commit waited for the held transaction"]
    pipeline.tend.assert_called_with(must_wait=True)


@pytest.mark.parametrize(("must_wait", "waited", "held"), [(True, 0, True), (True, 9, False), (False, 0, False)])
def test_listing_releases_a_job_only_for_a_waiting_commit(tmp_path, must_wait, waited, held):
    prepared_at = datetime.now(UTC) - timedelta(hours=1)
    row = SimpleNamespace(prepared_at=prepared_at, lease_until=prepared_at + timedelta(seconds=waited + 5))
    victim = SimpleNamespace(name="p", holds=tmp_path, spec=SimpleNamespace(lease_seconds=5), newest=lambda state: row)
    (tmp_path / "p.hold.taken").touch()
    Victim.tend(victim, must_wait=must_wait)
    assert Victim.is_held(victim) is held


def test_timeout_leaves_an_armed_point_open(trial, monkeypatch):
    monkeypatch.setattr(scenarios, "WORKING_SECONDS", 0)
    (outcome,) = trial("voided", Point("command: a > b: COMMIT", "after")).run()
    assert outcome.state == "not reached"


def test_failed_check_is_not_repeated(trial, pipeline):
    pipeline.faults.side_effect = [["doubled: offset 3"], []]
    assert trial("grown").finish() == ["doubled: offset 3"]


def test_check_waits_for_the_upstream_pipeline(trial, pipeline):
    def finish_upstream():
        pipeline.unrest.assert_not_called()
        pipeline.faults.return_value = ["lost: the last record"]

    assert trial("grown", input_complete=SimpleNamespace(wait=finish_upstream)).finish() == ["lost: the last record"]
