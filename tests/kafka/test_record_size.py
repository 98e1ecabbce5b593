"""The record size that sizes a transaction is estimated from a real topic."""

import subprocess
import sys
from uuid import uuid4

import pytest
from kafka import KafkaProducer

from ratchet import Json, Limits, Topic
from ratchet.source.kafka import Kafka
from ratchet.source.record_size import record_size


def estimate(properties, values, codec, **options):
    name = f"sizes-{uuid4().hex[:8]}"
    with Kafka(properties) as client:
        client.admin.create_topics({name: {"num_partitions": 1, "replication_factor": 1}}, wait_for_metadata=True)
        producer = KafkaProducer(
            bootstrap_servers=properties["bootstrap.servers"], compression_type=codec, linger_ms=50
        )
        for value in values:
            producer.send(name, value)
        producer.close()
        offsets = client.offsets(name)
    topic = Topic(name, value=Json("a int"), **options)
    return record_size(topic, properties, offsets, offsets.range(0, 0, len(values)))


@pytest.mark.parametrize(("codec", "size"), [(None, 70), ("zstd", 3000)])
def test_the_estimate_is_the_decompressed_size(kafka_properties, codec, size):
    assert size <= estimate(kafka_properties, [b"x" * size] * 100, codec) <= size + 12


def test_there_is_no_estimate_beyond_the_batch_limit(kafka_properties):
    assert estimate(kafka_properties, [b"x" * 5000], "gzip", limits=Limits(batch_bytes=1000)) is None


@pytest.mark.all
def test_estimating_does_not_load_compiled_code():
    script = "import sys, ratchet.source.record_size; sys.exit('numba' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], check=False).returncode == 0
