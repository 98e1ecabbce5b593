"""Attaching a topic while the pipeline commits."""

import json
from contextlib import ExitStack

import pytest

from ratchet import First, KafkaTopic
from ratchet.destinations.kafka.client import KafkaTopicClient
from ratchet.operate.delivery.destinations import How
from ratchet.values.endpoint import Endpoint
from tests.ledger.destinations.warehouse import Killed, Warehouse, around, kill, pipeline, rows
from tests.ledger.retention.sandbox import spec_of, undelivered

from .sent import read

pytestmark = pytest.mark.all


@pytest.fixture
def topic(make_topic):
    return KafkaTopic(make_topic(1))


@pytest.fixture
def received(kafka_properties, topic):
    return lambda: [
        (row["id"], row["n"]) for row in (json.loads(r.value) for r in read(kafka_properties, topic.name, partitions=1))
    ]


@pytest.fixture
def sandbox(ledger_url, kafka_properties):
    endpoints = {"ratchet_kafka": Endpoint(kafka_properties["bootstrap.servers"])}
    with ExitStack() as stack:
        yield lambda spec: stack.enter_context(Warehouse(spec, ledger_url, deliver=True, endpoints=endpoints))


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("has_records", [False, True])
def test_initial_load_of_a_first_destination(sandbox, topic, received, has_records, is_killed):
    def commit():
        box.commit(rows(1, 4, n=30))

    box = sandbox(pipeline("upsert", ()))
    box.commit(rows(1, 2, 3))
    box.deploy(pipeline("upsert", topic))
    if has_records:
        box.commit(rows(2, n=20))
    method = "apply" if has_records else "restart"
    with around(KafkaTopicClient, method, commit, kill if is_killed else lambda: None):
        if is_killed:
            with pytest.raises(Killed):
                box.attach(topic, How.ANEW)
        box.attach(topic, How.ANEW)
    box.commit(rows(5))
    loaded = [(2, 20), (1, 10), (3, 10)] if has_records else [(1, 10), (2, 10), (3, 10)]
    assert (received(), box.gaps(), box.verify()) == ([*loaded, (1, 30), (4, 30), (5, 10)], [], [])


def test_rows_are_checked_during_a_rebuild(sandbox, topic):
    box = sandbox(
        spec_of(First("sink", key="id bigint not null", columns="note string", to=topic), on_bad_row="dead_letter")
    )
    with around(KafkaTopicClient, before=lambda: box.commit([{"id": 1, "note": "x" * 1_100_000}, {"id": 2}])):
        assert "delivered 1 row" in box.attach(topic, How.ANEW).said
    assert box.query('select "offset" from ratchet.dead_letters') == [{"offset": 0}]


def test_from_here_beside_a_commit_records_the_loss(sandbox, topic, received):
    box = sandbox(pipeline("direct", topic))
    box.commit(rows(1))
    with undelivered():
        box.commit(rows(2))
    with around(KafkaTopicClient, after=lambda: box.commit(rows(3))):
        result = box.attach(topic, How.FROM_HERE)
    box.commit()
    assert "WARNING: the unpublished rows of transaction 2 are recorded as lost" in result.said
    assert (received(), box.gaps()) == ([(1, 10), (3, 10)], [("lost_files", [2], True)])
