"""The producer after a broker has failed to respond."""

from contextlib import closing

import pytest

from ratchet.destinations.kafka.connection import ProducerConnection
from ratchet.source.wire import ConnectionLost
from tests.source.topics import make_topic
from tests.until import until

from .sent import records_of
from .test_producer import committed, numbered, transaction


def leave_in_doubt(sender, *, arrives):
    """Send ten records on a connection that breaks. Return the request's address and arguments."""
    produce, requests = ProducerConnection.produce, []

    def break_connection(self, *arguments):
        requests.append((self.address, arguments))
        if arrives:
            produce(self, *arguments)
            self.produced()
        raise ConnectionLost("the connection broke")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ProducerConnection, "produce", break_connection)
        sender.send(records_of(numbered(10)), 1)
    return requests[0]


@pytest.mark.parametrize("arrives", [True, False])
def test_an_abort_with_a_batch_in_doubt_releases_readers(kafka_properties, client, arrives):
    topic = make_topic(kafka_properties)
    with transaction(kafka_properties, topic) as sender:
        sender.put(topic, b"first", b"key")
        address, arguments = leave_in_doubt(sender, arrives=arrives)
        sender.abort()
        until("the abort marker follows the records", lambda: client.offsets(topic).stable == {0: 12}, 10)
        with closing(sender._brokers.connect(address)) as late:
            late.produce(*arguments)
            late.produced()
    with transaction(kafka_properties, topic) as sender:
        sender.put(topic, b"next", b"key")
        sender.commit()
    until("the late copy took no offsets", lambda: client.offsets(topic).stable == {0: 14}, 10)
    assert committed(kafka_properties, topic) == [(0, b"key", b"next", ())]


@pytest.mark.invariant("I6")
@pytest.mark.parametrize("records_before_abort", [0, 1])
def test_a_stale_abort_does_not_fence_the_successor(kafka_properties, records_before_abort):
    topic = make_topic(kafka_properties)
    with transaction(kafka_properties, topic) as stale:
        leave_in_doubt(stale, arrives=False)
        with transaction(kafka_properties, topic) as successor:
            if records_before_abort:
                successor.put(topic, b"sent", b"key")
            stale.abort()
            successor.put(topic, b"sent", b"key")
            successor.commit()
    expected = [(0, b"key", b"sent", ())] * (records_before_abort + 1)
    until("the commit is visible", lambda: committed(kafka_properties, topic) == expected, 10)
