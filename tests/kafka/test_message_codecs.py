"""A task that inherits the generated codecs generates none itself."""

from __future__ import annotations

from ratchet.source.kafka import Kafka
from ratchet.source.message_codecs import generate_codecs


def test_runs_and_maintenance_generate_no_further_codecs(kafka_properties, make_topic, monkeypatch):
    topic = make_topic(2)
    generate_codecs()
    generated = []

    def recording(source, name, mode):
        generated.append(name)
        return compile(source, name, mode)

    monkeypatch.setattr("kafka.protocol.schemas.fields.struct.compile", recording, raising=False)
    with Kafka(kafka_properties) as client:
        assert client.offsets(topic).stable == {0: 0, 1: 0}
        client.mirror(topic, {(topic, 1): 0})
        assert client.mirrored_of([topic]) == {topic: {(topic, 1): 0}}
    assert generated == []
