"""A Backfill into an empty keyed sink, after Kafka's retention has deleted the earlier records."""

import json
import re
from contextlib import closing

import psycopg
import pytest
from kafka import KafkaAdminClient, TopicPartition

from ratchet.operate.migrate import migrate

from .deployment import DAYS

pytestmark = [pytest.mark.all, pytest.mark.timeout(900)]


def test_backfill_fails_until_the_gap_is_accepted(deployed, servers):
    pipeline = deployed("filled")
    for day in DAYS[:2]:
        pipeline.produce([pipeline.midnight(day)] * 5)
        pipeline.catch_up()
    with psycopg.connect(servers.ledger_url) as conn:
        conn.execute('drop table filled_first, ratchet_delta."public.filled_first"')
    migrate(servers.ledger_url, [pipeline.spec])
    with closing(KafkaAdminClient(bootstrap_servers=servers.kafka["bootstrap.servers"])) as admin:
        admin.delete_records({TopicPartition("filled", 0): 1})

    def backfill():
        pipeline.backfill(pipeline.midnight(DAYS[1]), pipeline.midnight(DAYS[1]), reprocess="completed")
        return pipeline.run(*pipeline.runs("backfill"))

    run = backfill()
    assert (run["state"], pipeline.values("first")) == ("failed", [])
    accept, replay = (each.replace("…", "test").split() for each in re.findall(r"`ratchet ([^`]*)`", run["note"]))
    pipeline.command(*accept)
    run = backfill()
    assert (run["state"], pipeline.values("first")) == ("success", [])
    assert "filled_first was left out" in run["note"]
    # The command reports the replay as incomplete, because transaction 1 stays stale.
    with pipeline.triggering():
        pipeline.command(*replay, "--wait", status=1, seconds=300, env={"RATCHET_KAFKA": json.dumps(servers.kafka)})
    assert pipeline.values("first") == [(n, n + 1) for n in range(5, 10)]
