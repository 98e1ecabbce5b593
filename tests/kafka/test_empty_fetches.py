"""A fetch response without records does not end a range of a compacted topic."""

from dataclasses import replace
from itertools import count

import pytest

from ratchet.errors import IncompleteRead
from ratchet.ledger.work import OffsetRange
from ratchet.source.fetch.reader import ColumnarSource
from ratchet.source.port import Origin
from ratchet.source.wire import Connection
from tests.source.topics import producer, rows


def silence(monkeypatch):
    """Remove the records from every fetch response, and shorten the wait for them."""
    fetched = Connection.fetched

    def emptied(connection):
        answer = fetched(connection)
        return replace(answer, partitions=[replace(part, records=b"") for part in answer.partitions])

    monkeypatch.setattr(Connection, "fetched", emptied)
    monkeypatch.setattr("ratchet.source.fetch.reader.EMPTY_SECONDS", 0)


def test_silent_broker_fails_the_read(kafka_properties, make_topic, monkeypatch):
    topic, writer = make_topic(1, cleanup_policy="compact"), producer(kafka_properties)
    for offset in range(5):
        writer.produce(topic, b"value", key=str(offset), timestamp=1000 + offset)
    assert writer.flush(30) == 0
    silence(monkeypatch)
    reading = ColumnarSource(kafka_properties, {topic: Origin(compacted=True)}).read([OffsetRange(topic, 0, 2, 4)])
    with pytest.raises(IncompleteRead, match="has a record at offset 4"):
        rows(reading)


@pytest.mark.parametrize("when", ["once", "ten times", "unless alone"])
def test_an_empty_fetch_of_a_compacted_topic_loses_no_records(kafka_properties, make_topic, monkeypatch, when):
    topic, writer = make_topic(2, cleanup_policy="compact"), producer(kafka_properties)
    positions = [(partition, offset) for partition in range(2) for offset in range(1000)]
    for partition, offset in positions:
        writer.produce(topic, b"value", key=str(offset), partition=partition)
    assert writer.flush(30) == 0
    fetched, calls = Connection.fetched, count()

    def emptied(connection):
        answer, call = fetched(connection), next(calls)
        empty = {"once": call == 0, "ten times": call < 10, "unless alone": 2 * (len(answer.partitions) > 1)}[when]
        parts = [replace(part, records=b"") if n < empty else part for n, part in enumerate(answer.partitions)]
        return replace(answer, partitions=parts)

    monkeypatch.setattr(Connection, "fetched", emptied)
    source = ColumnarSource(kafka_properties, {topic: Origin(compacted=True)})
    reading = source.read([OffsetRange(topic, partition, 0, 1000) for partition in range(2)])
    assert sorted(row[:2] for row in rows(reading)) == positions
