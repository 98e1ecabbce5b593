"""Both readers give each record of many topics its own position."""

from uuid import uuid4

import pytest
from confluent_kafka import Producer

from ratchet import Append, Json, Pipeline, Topic
from ratchet.ledger.topics import PER_TOPIC

from .rig import SINK

TOPICS = 150


@pytest.mark.all
@pytest.mark.parametrize("reader", ["columnar", "spark"])
def test_a_pattern_over_many_topics(rig, kafka_properties, reader):
    prefix = f"many_{uuid4().hex[:8]}"
    names = [f"{prefix}_{number:03}" for number in range(TOPICS)]
    rig.client.admin.create_topics(
        {name: {"num_partitions": 1, "replication_factor": 1} for name in names}, wait_for_metadata=True
    )
    producer = Producer({"bootstrap.servers": kafka_properties["bootstrap.servers"]})
    for number, name in enumerate(names):
        producer.produce(name, b'{"id": %d}' % number)
    producer.produce(names[-1], b"bad")
    assert not producer.flush(60)
    source = Topic(pattern=f"{prefix}_.*", value=Json("id int"), reader=reader)
    spec = Pipeline(name=prefix, source=source, sinks=[Append(SINK, columns="id int")])
    (work,) = rig.begin(spec)
    vote = rig.run(spec, work)
    rig.check(spec, work, vote)
    assert (vote.records, vote.dead_letters) == (TOPICS + 1, 1)
    rows = sorted((row["_partition"], row["id"]) for row in rig.written(work, SINK))
    assert rows == [(number * PER_TOPIC, number) for number in range(TOPICS)]
