"""Each of ratchet's Kafka clients as a function that checks its result on a topic with VALUES."""

from contextlib import closing
from uuid import uuid4

from ratchet.destinations.kafka.producer import TransactionalProducer
from ratchet.destinations.kafka.size_limit import SizeLimit
from ratchet.ledger.work import OffsetRange
from ratchet.source.fetch.reader import ColumnarSource
from ratchet.source.kafka import Kafka
from tests.source import topics

VALUES = [b'{"n":%d}' % n for n in range(6)]


def fill(properties: dict[str, str], topic: str) -> None:
    """Write each value as its own batch."""
    producer = topics.producer(properties)
    for value in VALUES:
        producer.produce(topic, value)
        producer.flush()


def committed(properties: dict[str, str], topic: str) -> list[bytes]:
    return [row[4] for row in topics.witnessed(properties, topics.stable_ranges(properties, topic))]


def whole(topic: str) -> OffsetRange:
    return OffsetRange(topic, 0, 0, len(VALUES))


def offsets(properties: dict[str, str], topic: str) -> None:
    with Kafka(properties) as client:
        assert client.offsets(topic).stable == {0: len(VALUES)}
        assert client.stable_of({topic}, []) == {topic: {0: len(VALUES)}}
        assert client.committed_records_between(whole(topic)) == len(VALUES)


def reader(properties: dict[str, str], topic: str) -> None:
    batches = ColumnarSource(properties).read([whole(topic)])
    assert [value for batch in batches for value in batch["_value"].to_pylist()] == VALUES


def producer(properties: dict[str, str], topic: str) -> closing[TransactionalProducer]:
    return closing(TransactionalProducer(properties, uuid4().hex, "test", topic, SizeLimit(1 << 20)))


def check_all(plain: dict[str, str], properties: dict[str, str], topic: str) -> None:
    offsets(properties, topic)
    reader(properties, topic)
    target = topics.make_topic(plain)
    with producer(properties, target) as sender:
        sender.put(target, b"sent", b"key")
        sender.commit()
    assert committed(plain, target) == [b"sent"]
