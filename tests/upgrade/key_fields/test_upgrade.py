"""Pipelines that committed undeclared key fields with 837a62c5 continue, and all others keep the rule."""

import json
from contextlib import nullcontext
from datetime import timedelta
from unittest.mock import patch
from uuid import uuid4

import psycopg
import pytest
from kafka import TopicPartition
from psycopg import sql

from ratchet import Refused
from ratchet.airflow import begin, begin_task, connections
from ratchet.commands import context
from ratchet.operate.deletion import prune
from ratchet.operate.migrate import migrate
from ratchet.protocol.compact import compact
from tests.formats.connect_records import change
from tests.ledger.control.test_halt_notices import context_of
from tests.spark.conftest import rig, session
from tests.upgrade.format2.tasks import DagRun, ratchet
from tests.upgrade.releases import FORMAT_3, FORMAT_4, extract, python

from .old_deployment import load
from .specs import spec_of

__all__ = ["rig", "session"]
pytestmark = [pytest.mark.all, pytest.mark.timeout(1200)]

OLD = "dated", "stopped", "sporadic", "expired", "complete"
ROWS = sql.SQL("select id from {} where v = id * 10 order by id")
ADVICE = 'Topic(ignored_key_fields=["created"])'


def test_upgrade(rig, spark_connect, tmp_path, monkeypatch, request):
    def send(name, key, **fields):
        value, key = (json.dumps(each).encode() for each in (change({"v": key * 10}), {"id": key, **fields}))
        rig.send(f"keys_{name}", value, keys=[key])

    def query(statement):
        with psycopg.connect(rig.ledger.url) as conn:
            return conn.execute(statement).fetchall()

    def run(name, *, spark=False):
        if not spark:
            load(name)
        else:
            DagRun(rig.ledger, lambda _: nullcontext(rig.spark), name, uuid4().hex).complete()
        return [key for (key,) in query(ROWS.format(sql.Identifier(name)))]

    def run_release(commit, *names):
        release = extract(commit, tmp_path / commit, "include/ratchet")
        return python(release, "-m", f"{__package__}.old_deployment", *names, **environment)

    def configure(**variables):
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        context.variables.cache_clear()

    def warnings(*options):
        return dict(json.loads(ratchet("migrate", "--json", *options))["key_warnings"])

    request.addfinalizer(context.variables.cache_clear)
    environment = {
        "RATCHET_PIPELINES": f"{__package__}.pipelines",
        "RATCHET_LEDGER_URL": rig.ledger.url,
        "RATCHET_KAFKA": json.dumps(rig.kafka),
    }
    for name in (*OLD, "fresh"):
        rig.client.admin.create_topics({f"keys_{name}": {"num_partitions": 1, "replication_factor": 1}})
        send(name, 1, created=None if name == "complete" else 19001)
    run_release(FORMAT_3, *OLD)
    send("stopped", 2, created=19002)
    send("sporadic", 2)
    assert "the spec fits the upgraded decoder" in run_release(FORMAT_4, "stopped", "sporadic", "fresh")
    send("sporadic", 3, created=19003)
    run_release(FORMAT_4, "sporadic")
    send("expired", 2, created=19002)
    rig.client.admin.delete_records({TopicPartition("keys_expired", 0): 1})

    # Without Kafka, the migration cannot tell the old pipelines apart.
    configure(**environment | {"RATCHET_KAFKA": "", "RATCHET_SPARK": spark_connect.spark})
    assert warnings("--dry-run").keys() == warnings().keys() == set(OLD)
    configure(**environment)
    send("dated", 2, created=19002, rare=1)
    assert run("dated") == [1, 2]
    # A run inspects the keys before it plans.
    configure(
        AIRFLOW_CONN_RATCHET_KAFKA=json.dumps({"conn_type": "kafka", "extra": rig.kafka}),
        AIRFLOW_CONN_RATCHET_SPARK="spark://local",
    )
    monkeypatch.setattr(connections, "ledger_url", lambda _: rig.ledger.url)
    with patch.object(begin_task, "runner_of", side_effect=InterruptedError), pytest.raises(InterruptedError):
        begin.BeginOperator(task_id="begin", pipeline="stopped").execute(context_of("first"))
    assert ADVICE in ratchet("status", "stopped") and ADVICE not in ratchet("status", "dated")
    send("complete", 2, created=19002)
    assert warnings().keys() == set(OLD) - {"complete"}
    assert ADVICE in ratchet("migrate", "dated") and ADVICE in ratchet("status", "dated")
    assert "created" not in str(query("select * from ratchet.pipelines where pipeline = 'expired'"))
    assert run("stopped") == run("expired") == [1, 2]

    with pytest.raises(Refused, match="created"):
        run("complete")
    send("fresh", 2, created=19002)
    assert run("fresh") == []

    # The previous release made a dead letter.
    ratchet("verify", "sporadic", "--recompute")
    ratchet("release", "sporadic", "--reason", "upgraded")
    assert run("sporadic") == [1, 2, 3]
    ratchet("verify", "sporadic", "--recompute")

    send("dated", 3, created=19003)
    send("dated", 4, created=19004, shard="east")
    for spark in ("", spark_connect.spark):
        configure(RATCHET_SPARK=spark)
        assert [row["id"] for row in json.loads(ratchet("preview", "dated", "--json"))["sinks"]["dated"]] == [3]
    assert run("dated", spark=True) == [1, 2, 3]
    ratchet("verify", "dated", "--recompute")
    replay = "replay", "dated", "--from", "1", "--to", "1", "--reason", "a test"
    assert "unchanged" in ratchet(*replay, "--dry-run")
    ratchet(*replay)
    assert run("dated", spark=True) == [1, 2, 3]

    brief = spec_of("dated").model_copy(update={"keep_deltas": timedelta(0)})
    monkeypatch.setattr(prune, "KEPT", 1)
    compact(rig.ledger, brief)
    assert prune.prune(rig.ledger, brief, "a test", "me").last == 2
    send("dated", 5, created=19005)
    assert run("dated") == [1, 2, 3, 5] and ADVICE in ratchet("status", "dated")

    advised = [spec_of(name, name == "expired", ignored_key_fields=["created"]) for name in OLD]
    assert migrate(rig.ledger.url, advised).key_warnings == ()
