"""The transactional producer, compared with librdkafka's and read by librdkafka's consumer."""

from __future__ import annotations

import json
import random
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import count

import pytest
from confluent_kafka import KafkaException

from ratchet.destinations.kafka import producer as kafka_producer
from ratchet.destinations.kafka.batches import HEADER
from ratchet.destinations.kafka.connection import ProducerConnection
from ratchet.destinations.kafka.producer import ProducerFenced, TransactionalProducer
from ratchet.destinations.kafka.size_limit import SizeLimit
from ratchet.errors import DestinationRefused
from ratchet.source.kafka import Kafka
from ratchet.source.wire import ConnectionLost
from tests.source.topics import delete_topic, make_topic, producer, stable_ranges, witnessed
from tests.until import until

from .sent import Message, Sent, records_of

LIMIT = 1_000_000
_DELIVER = """
import sys, psycopg
from ratchet import Append, KafkaTopic
from ratchet.destinations.content import Change
from ratchet.destinations.port import Mark, Owner

url, properties, topic = sys.argv[1:]
sink = Append("rows_of_line", columns="k string, a bigint")
owner = Owner("line", sink.name, sink.fields)
with psycopg.connect(url) as conn, KafkaTopic(topic, key="k").open(owner, properties) as to:
    (writers,) = conn.execute('select array_agg(_writer) from "%s"."%s"' % sink.home).fetchone()
    to.start(Mark(0, 1))
    to.apply(Mark(0, 1), Mark(1, 1), Change(conn, sink.home, 1, sink.fields, 0, False, 20, tuple(writers)))
print(*sys.modules.keys() & {"pandas", "numba"})
"""


@contextmanager
def transaction(properties: dict[str, str], topic: str, limit: int = LIMIT) -> Iterator[TransactionalProducer]:
    with closing(TransactionalProducer(properties, f"id-{topic}", "here", topic, SizeLimit(limit))) as sender:
        sender.begin()
        yield sender


def committed(properties: dict[str, str], topic: str) -> list[tuple]:
    """Return (partition, key, value, headers) of each record, by partition and offset."""
    return [(row[0], *row[3:]) for row in sorted(witnessed(properties, stable_ranges(properties, topic)))]


def numbered(total: int) -> list[Message]:
    return [(b"%d" % number * 20, b"key %d" % (number % 50), b"{}") for number in range(total)]


def by_librdkafka(properties: dict[str, str], messages: Sequence[Message], partitions: int) -> list[tuple]:
    topic = make_topic(properties, partitions)
    sender = producer(properties, partitioner="murmur2_random", **{"enable.idempotence": True})
    for value, key, header in messages:
        sender.produce(topic, value, key, headers=[(HEADER, header)])
    assert sender.flush(30) == 0
    return committed(properties, topic)


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.invariant("I1")
@pytest.mark.parametrize("limit", [LIMIT, 30_000])
def test_partitions_order_and_bytes_are_those_of_librdkafka(kafka_properties: dict[str, str], limit: int):
    chance = random.Random(1)
    # The lengths and the number of records cross the sizes at which a varint grows.
    values = [None, *(chance.randbytes(length) for length in (0, 1, 63, 64, 8191, 8192))]
    messages = [(chance.choice(values), chance.randbytes(n % 100), b"h" * (n % 70)) for n in range(400)]
    messages += [(b"long key", chance.randbytes(5_001), b"{}"), *((b"%d" % n, b"same", b"{}") for n in range(9_000))]
    topic = make_topic(kafka_properties, 7, max_message_bytes=str(limit))
    with transaction(kafka_properties, topic, limit) as sender:
        sender.send(records_of(messages[:10]), 7)
        sender.send(records_of(messages[10:]), 7)
        sender.commit()
    # Record by record, because pytest takes minutes to show the difference between the whole lists.
    expected = by_librdkafka(kafka_properties, messages, 7)
    for record, reference in zip(committed(kafka_properties, topic), expected, strict=True):
        assert record == reference


def test_records_without_a_key_are_spread_over_the_partitions(kafka_properties: dict[str, str]):
    topic, values = make_topic(kafka_properties, 3), [b"%05d" % number for number in range(3_000)]
    with transaction(kafka_properties, topic) as sender:
        sender.send(records_of([(value, None, b"{}") for value in values]), 3)
        sender.commit()
    rows = committed(kafka_properties, topic)
    assert {row[:2] for row in rows} == {(0, None), (1, None), (2, None)}
    assert sorted(row[2] for row in rows) == values


def test_the_largest_record_is_that_of_librdkafka(kafka_properties: dict[str, str]):
    topic = make_topic(kafka_properties, max_message_bytes="2000")
    reference, header = producer(kafka_properties, "lz4", **{"message.max.bytes": 2000}), b"h" * 70
    with pytest.raises(KafkaException, match="MSG_SIZE_TOO_LARGE"):
        for length in count(1_870):
            reference.produce(topic, bytes(length), b"key", headers=[(HEADER, header)])
    assert reference.flush(30) == 0
    with transaction(kafka_properties, topic, 2000) as sender:
        sender.send(records_of([(bytes(length - 1), b"key", header)]), 1)
        sender.commit()
        with pytest.raises(DestinationRefused, match="the record of h+ exceeds the topic's max.message.bytes"):
            sender.send(records_of([(bytes(length), b"key", header)]), 1)


@pytest.mark.invariant("I1", "I6")
def test_requests_whose_responses_are_lost_take_effect_once(
    kafka_properties: dict[str, str], monkeypatch: pytest.MonkeyPatch
):
    topic, messages, receive = make_topic(kafka_properties, 3), numbered(300), ProducerConnection._receive
    responses: dict[str, int] = {}

    def lose_every_other(self: ProducerConnection) -> object:
        response = receive(self)
        kind = type(response).__name__
        responses[kind] = responses.get(kind, 0) + 1
        if kind.startswith(("Produce", "InitProducerId", "AddPartitions", "EndTxn")) and responses[kind] % 2:
            raise ConnectionLost("for the test")
        return response

    monkeypatch.setattr(ProducerConnection, "_receive", lose_every_other)
    with transaction(kafka_properties, topic) as sender:
        for start in range(0, 300, 100):
            sender.send(records_of(messages[start : start + 100]), 3)
        sender.commit()
    assert committed(kafka_properties, topic) == by_librdkafka(kafka_properties, messages, 3)


@pytest.mark.invariant("I6")
@pytest.mark.parametrize("step", ["first record", "next record", "commit"])
def test_a_fenced_producer_publishes_nothing(kafka_properties: dict[str, str], step: str):
    topic = make_topic(kafka_properties)
    with transaction(kafka_properties, topic) as earlier:
        if step != "first record":
            earlier.put(topic, b"early", b"key")
        with transaction(kafka_properties, topic) as later:
            later.put(topic, b"sent", b"key")
            with pytest.raises(ProducerFenced):
                earlier.commit() if step == "commit" else earlier.put(topic, b"late", b"key")
            earlier.abort()
            later.commit()
    assert committed(kafka_properties, topic) == [(0, b"key", b"sent", ())]


def test_an_abort_with_a_request_in_flight_does_not_block_readers(kafka_properties: dict[str, str], client: Kafka):
    topic = make_topic(kafka_properties)
    with transaction(kafka_properties, topic) as sender:
        sender.send(records_of(numbered(10)), 1)
        sender.abort()
    until("the abort marker follows the records", lambda: client.offsets(topic).stable == {0: 11}, 10)
    assert committed(kafka_properties, topic) == []


def test_a_topic_that_is_deleted_during_a_delivery_is_refused(
    kafka_properties: dict[str, str], client: Kafka, monkeypatch: pytest.MonkeyPatch
):
    topic = make_topic(kafka_properties)
    with transaction(kafka_properties, topic) as sender:
        sender.put(topic, b"first", b"key")
        delete_topic(client, topic)
        monkeypatch.setattr(kafka_producer, "ANSWER_SECONDS", 0.5)
        with pytest.raises(DestinationRefused, match="the topic or one of its partitions no longer exists"):
            sender.put(topic, b"second", b"key")


@pytest.mark.all
def test_a_json_delivery_loads_neither_pandas_nor_numba(sent: Sent):
    sent.only_commit("a")
    arguments = [sent.ledger.url, json.dumps(sent.properties), sent.topic]
    result = subprocess.run([sys.executable, "-c", _DELIVER, *arguments], capture_output=True, text=True)
    assert (result.returncode, result.stdout.split()) == (0, []), result.stderr
    assert len(sent.records()) == 20
