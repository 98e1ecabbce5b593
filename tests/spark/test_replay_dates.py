"""`ratchet replay` by date, with real Kafka and Spark."""

import json

import pytest
from kafka import TopicPartition
from sqlalchemy import delete

from ratchet import MaxDeadLetters
from ratchet.ledger.schema import time_ranges
from ratchet.operate.actions import void
from tests.answers import answer
from tests.ledger.running import here

from .rig import numbered, spec_of
from .test_topic_faults import finish


@pytest.mark.all
def test_old_transactions_are_dated_compared_and_found_deleted(rig, spark_connect, monkeypatch):
    topic = rig.topic()
    spec = spec_of(topic, value="a int")
    for run in "ab":
        rig.send(topic, *numbered(range(3)))
        finish(rig, spec, *rig.begin(spec, run))
    with rig.ledger.begin() as conn:
        conn.execute(delete(time_ranges))
    changed = spec.model_copy(update={"gates": [MaxDeadLetters(0.5)]})
    monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: changed)
    env = {
        "RATCHET_LEDGER_URL": rig.ledger.url,
        "RATCHET_KAFKA": json.dumps(rig.kafka),
        "RATCHET_SPARK": spark_connect.spark,
    }

    def ratchet(command, options="", exits=0):
        code, out, err = here([command, "p", *options.split(), "--json"], env)
        assert code == exits, err
        return answer(command, out)

    differences = ratchet("replay", "--from-time yesterday --dry-run")["differences"]
    assert [(each["txid"], each["sinks"][0]["before"]) for each in differences] == [(1, 3), (2, 3)]
    assert ratchet("replay", "--from 2 --dry-run") == differences[1:]
    rig.client.admin.delete_records({TopicPartition(topic, 0): 3})
    spans = ratchet("status")[0]["staleness"]["spans"]
    assert [each["why_not"] for each in spans] == ["Kafka no longer has all the records", None]
    assert ratchet("replay", "--from-time yesterday --reason x", exits=1)["txids"] == [2]
    rig.send(topic, *numbered(range(3)))
    rig.begin(spec, "c")
    void(rig.ledger, spec, 3, "test data", "me")
    assert ratchet("replay", "--from 3 --dry-run", exits=1) == []
