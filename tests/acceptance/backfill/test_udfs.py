"""Module-level UDFs through Airflow, and the notes of runs in which they fail."""

import json
from datetime import UTC, datetime

import pytest

from tests.until import until

from .deployment import DAYS

pytestmark = [pytest.mark.all, pytest.mark.timeout(1800)]


def failure_note(pipeline, **conf):
    run = pipeline.trigger(**conf)
    assert pipeline.ended(run, 300) == "failed"
    return pipeline.run(run)["note"]


def wait_for_retry(pipeline):
    pipeline.pause(False, "ratchet_maintenance")
    with pipeline.triggering():
        until("automatic runs have loaded all records", lambda: len(pipeline.values()) == len(pipeline.history), 400)
    until("the runs have ended", lambda: not pipeline.active(), 180)


def test_retry_and_backfill(deployed, holds, servers):
    pipeline = deployed("udfs")
    backlog, current = [pipeline.midnight(day) for day in (DAYS[0], DAYS[-1])], [datetime.now(UTC)]
    for times, txid, title in ((backlog, 1, "Load of a backlog: failed"), (current, 3, "Failed tasks: process")):
        pipeline.rest()
        pipeline.multiply(0)
        pipeline.produce(times)
        note = failure_note(pipeline)
        assert title in note and "ValueError: no factor for Zoë" in note and "udfs.py, line 19" in note
        assert f"transaction {txid} is retried automatically" in note and "clear" not in note
        pipeline.multiply(2)
        wait_for_retry(pipeline)
        assert pipeline.runs(f"maintenance_{txid}_")

    env = {"RATCHET_SPARK": servers.spark, "RATCHET_KAFKA": json.dumps(servers.kafka)}
    pipeline.command("verify", "udfs", "--recompute", seconds=180, env=env)
    pipeline.multiply(3)
    assert "2 → 3" in pipeline.command("replay", "udfs", "--from=1", "--to=1", "--dry-run", seconds=180, env=env)
    pipeline.start_backfill(pipeline.midnight(DAYS[0]), pipeline.midnight(DAYS[0]), reprocess="completed")
    pipeline.watch_backfill(DAYS[:1], 3)

    (holds / "broken_import").touch()
    try:
        note = failure_note(pipeline, replay_from=str(DAYS[0]), replay_to=str(DAYS[0]))
    finally:
        (holds / "broken_import").unlink()
    assert "NameError: a typo (tests/acceptance/backfill/udfs.py, line 12)" in note and "automatically" in note


def test_backlog_and_backfill_with_spark_submit(deployed):
    pipeline = deployed("submitted")
    pipeline.rest()
    pipeline.produce([pipeline.midnight(day) for day in (DAYS[0], DAYS[-1])])
    assert pipeline.ended(pipeline.trigger(), 900) == "success"
    assert pipeline.values() == [(0, 1), (1, 2)]
    pipeline.multiply(3)
    pipeline.start_backfill(pipeline.midnight(DAYS[0]), pipeline.midnight(DAYS[0]), reprocess="completed")
    until("the Backfill has a run", lambda: pipeline.runs("backfill"))
    assert [pipeline.ended(run, 900) for run in pipeline.runs("backfill")] == ["success"]
    assert pipeline.values() == [(0, 3), (1, 2)]


def test_note_of_a_halted_private_pipeline(deployed):
    pipeline = deployed("secret")
    pipeline.multiply(0)
    pipeline.produce_days(DAYS[:1])
    note = failure_note(pipeline)
    assert "ValueError" in note and "ratchet retry" in note
    assert "Zoë" not in note and "automatically" not in note


def test_note_has_an_error_that_the_ledger_lacks(deployed):
    pipeline = deployed("unreachable")
    pipeline.produce_days(DAYS[:1])
    assert "missing_rates" in failure_note(pipeline)
