"""The runbook's steps for an Append sink's topics after the ledger is restored from a backup."""

import json
from collections import Counter
from dataclasses import replace

import pytest

from ratchet import Append, Json, KafkaTopic, KafkaTopics, Pipeline, Topic
from ratchet.errors import MarkMoved
from ratchet.ledger.connection import Ledger
from ratchet.operate.delivery.destinations import How, attach

from .sent import read, sending


@pytest.mark.all
@pytest.mark.parametrize(("routed", "lost_commits"), [(False, 1), (True, 3)], ids=["KafkaTopic", "KafkaTopics"])
@pytest.mark.parametrize(("how", "early_runs"), [(How.FROM_HERE, 0), (How.ANEW, 0), (How.ANEW, 1)])
def test_attaching_repeats_lost_commits_and_skips_nothing(
    how, early_runs, routed, lost_commits, databases, ledger_url, kafka_properties, make_topic
):
    def row(partition, offset):
        return {"k": topics[offset % len(topics)], "a": 100 * partition + offset}

    def received():
        return Counter(json.loads(record.value)["a"] for topic in topics for record in read(kafka_properties, topic))

    def committed(pipeline):
        return Counter(values[-1] for values in pipeline.rows())

    topics = [make_topic(3) for _ in range(2 if routed else 1)]
    to = KafkaTopics(topics, by="k") if routed else KafkaTopic(topics[0])
    spec = Pipeline(
        name="line",
        source=Topic("t", value=Json("a bigint")),
        transform="tests.ledger.staging:rows_of",
        sinks=[Append("entries", columns="k string, a bigint", to=to)],
        max_records=20,
    )
    with Ledger(ledger_url) as ledger:
        original = sending(ledger, kafka_properties, spec)
        original.run("before the backup", row)
        kept = committed(original)
    with databases.backup(ledger_url) as url, Ledger(url) as backup, Ledger(ledger_url) as ledger:
        original, restored = replace(original, ledger=ledger), replace(original, ledger=backup)
        for number in range(lost_commits):
            original.run(f"lost {number}", row)
        lost = committed(original) - kept
        with pytest.raises(MarkMoved):
            restored.look()
        if early_runs:
            with pytest.raises(MarkMoved, match="--anew"):
                restored.run("before the operator notices", row)
        for dry_run in (True, False):
            assert received() == kept + lost
            result = attach(backup, spec, to.address, how, "restored", "a test", restored.opens, dry_run=dry_run)
            assert "WARNING" in result.said
        assert received() == committed(restored) + lost
        for number in range(early_runs, lost_commits):
            restored.run(f"repeated {number}", row)
        restored.run("new records", row)
        assert (len(kept), len(lost), len(committed(restored))) == (20, 20 * lost_commits, 20 * (lost_commits + 2))
        assert received() == committed(restored) + lost
