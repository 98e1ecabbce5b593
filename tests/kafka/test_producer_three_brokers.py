"""The transactional producer survives the loss of a leader or of its coordinator."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from ratchet.dev.stack import Stack
from ratchet.source.kafka import Kafka
from ratchet.source.wire import Connection
from tests.source.topics import make_topic
from tests.spark.test_three_brokers import BROKERS, state
from tests.until import until

from .replicas import wait_for_replicas
from .sent import records_of
from .test_producer import by_librdkafka, committed, numbered, transaction

pytestmark = pytest.mark.all


@pytest.fixture(scope="module")
def cluster(scratch: Path) -> Iterator[Stack]:
    with Stack(scratch / "three-of-producer", {"kafka"}, brokers=3) as stack:
        yield stack


def test_a_frozen_leader_is_not_asked_for_metadata(cluster, monkeypatch):
    monkeypatch.setattr("ratchet.destinations.kafka.producer.ANSWER_SECONDS", 90)
    layout, asked = Connection.layout, []
    with Kafka(cluster.kafka) as client:
        until("all three brokers have joined", lambda: len(client.admin.describe_cluster()["brokers"]) == 3, 90)
        topic = make_topic(cluster.kafka, 1, replicas=3)
        wait_for_replicas(cluster.kafka, topic)
        node, _ = state(client, topic)[0]
        (leader,) = (each for each in client.admin.describe_cluster()["brokers"] if each["broker_id"] == node)
        with transaction(cluster.kafka | {"bootstrap.servers": f"localhost:{leader['port']}"}, topic) as sender:
            sender.put(topic, b"before", b"key")
            monkeypatch.setattr(Connection, "layout", lambda c, names: asked.append(c.address.port) or layout(c, names))
            pid = cluster.pids()[BROKERS[node]]
            os.kill(pid, signal.SIGSTOP)
            try:
                sender.put(topic, b"after", b"key")
                sender.commit()
            finally:
                os.kill(pid, signal.SIGCONT)
        assert asked and leader["port"] not in asked
        wait_for_replicas(cluster.kafka, topic)
    until("the commit is visible", lambda: [r[2] for r in committed(cluster.kafka, topic)] == [b"before", b"after"], 60)


@pytest.mark.invariant("I1")
@pytest.mark.parametrize("fault", [signal.SIGSTOP, signal.SIGKILL])
def test_a_transaction_outlasts_the_broker_that_coordinates_it_and_leads_a_partition(cluster, fault, monkeypatch):
    # The broker may also be the active controller, and two elections take long on a busy machine.
    monkeypatch.setattr("ratchet.destinations.kafka.producer.ANSWER_SECONDS", 90)
    messages = numbered(3_000)
    with Kafka(cluster.kafka) as client:
        until("all three brokers have joined", lambda: len(client.admin.describe_cluster()["brokers"]) == 3, 90)
        expected, topic = by_librdkafka(cluster.kafka, messages, 3), make_topic(cluster.kafka, 3, replicas=3)
        wait_for_replicas(cluster.kafka, topic)
        with transaction(cluster.kafka, topic) as sender:
            sender.send(records_of(messages[:1_000]), 3)
            port = sender._brokers.coordinator().address.port
            (node,) = (each["broker_id"] for each in client.admin.describe_cluster()["brokers"] if each["port"] == port)
            assert node in {leader for leader, _ in state(client, topic).values()}
            pid = cluster.pids()[BROKERS[node]]
            os.kill(pid, fault)
            try:
                sender.send(records_of(messages[1_000:2_000]), 3)
                sender.send(records_of(messages[2_000:]), 3)
                sender.commit()
            finally:
                if fault == signal.SIGSTOP:
                    os.kill(pid, signal.SIGCONT)
        wait_for_replicas(cluster.kafka, topic)
        until("the commit is visible", lambda: len(committed(cluster.kafka, topic)) >= len(messages), 60)
    assert committed(cluster.kafka, topic) == expected
