"""Every kind of correction through Airflow and the CLI, while the broker does not answer."""

import json
from contextlib import contextmanager

import psutil
import pytest

from .deployment import DAYS

pytestmark = [pytest.mark.all, pytest.mark.timeout(1800)]


@contextmanager
def frozen_broker(stack):
    broker = psutil.Process(stack.pids()["kafka"])
    broker.suspend()
    try:
        yield
    finally:
        broker.resume()


def test_corrections_during_an_outage(deployed, servers):
    pipeline = deployed("offline")
    env = {"RATCHET_KAFKA": json.dumps(servers.kafka), "RATCHET_SPARK": servers.spark}
    env["RATCHET_TEST_HOLDS"] = str(pipeline.holds)

    def command(name, options):
        return pipeline.command(name, "offline", *options.split(), seconds=400, env=env)

    with frozen_broker(servers):
        assert "recomputed transactions: 1 checked" in command("verify", "--recompute")
        pipeline.multiply(2)
        preview = command("replay", "--from-time 2025-03 --dry-run")
        assert "v_sum 5 → 10" in preview and "whether Kafka" not in preview
        run = pipeline.trigger(replay_from="2025-03", preview=True)
        assert pipeline.ended(run, 400) == "success"
        assert "offline_rows: 6 rows would change" in pipeline.run(run)["note"]
        assert "v_sum 5" in pipeline.last_log(run, "begin") and not pipeline.replay_counts()

        pipeline.start_backfill(pipeline.midnight(DAYS[0]), pipeline.midnight(DAYS[0]), reprocess="completed")
        note = pipeline.watch_backfill(DAYS[:1], 2, "failed")[DAYS[0]]["note"]
        assert "may have records that are not loaded" in note and "is unreachable" in note

        pipeline.multiply(3)
        pipeline.clear(run := pipeline.claimant(1))
        assert pipeline.ended(run, 400) == "success"
        pipeline.check_day(DAYS[0], 3, pipeline.run(run)["end_date"])

        pipeline.multiply(4)
        command("replay", "--from 1 --reason test --wait")
        assert pipeline.values() == [(n, (n + 1) * 4) for n in range(6)]
