"""A topic destination under quotas, compaction and topic policies."""

import random
from uuid import uuid4

import pytest

from ratchet.destinations import kafka_outside, kafka_producer
from ratchet.dev.stack import Stack
from ratchet.errors import DestinationUnreachable
from tests.source.topics import limit, make_topic


@pytest.mark.all
@pytest.mark.parametrize("queue_bytes", [0, 16 << 20])
def test_a_quota_slows_a_step_down_without_failing_it(sent, monkeypatch, queue_bytes):
    sent.run("a")
    sent.properties = {**sent.properties, "client.id": uuid4().hex}
    limit(sent.properties, sent.properties["client.id"], 200_000, "producer_byte_rate")
    monkeypatch.setattr(kafka_producer, "ANSWER_SECONDS", 5)
    monkeypatch.setattr(kafka_producer, "_QUEUE_BYTES", queue_bytes, raising=False)
    monkeypatch.setattr(kafka_outside, "_SILENT_SECONDS", 5)
    chance = random.Random(1)
    sent.run("b", lambda _, offset: {"k": chance.randbytes(50_000).hex(), "a": offset})
    sent.is_whole()
    assert sent.mark["step"] == 2


@pytest.mark.all
def test_a_broker_lost_during_a_step_is_reported_as_an_outage(tmp_path, monkeypatch):
    with Stack(tmp_path, {"kafka"}) as stack:
        topic = make_topic(stack.kafka)
        producer = kafka_producer.TransactionalProducer(stack.kafka, "outage", "here", topic, 1_000_000)
        producer.begin()
        producer.put(topic, b"first", b"key")
    monkeypatch.setattr(kafka_producer, "ANSWER_SECONDS", 1)
    with pytest.raises(DestinationUnreachable, match="timed out"):
        for _ in range(100):
            producer.send(topic, bytes(500_000), b"key", "{}")
    with pytest.raises(DestinationUnreachable, match="timed out"):
        producer.flush()
    producer.close()
