"""Kept registry schemas in Spark's workers, with a real registry that is then stopped."""

import pytest

from ratchet import Append, Avro, Pipeline, Topic
from ratchet.values.endpoint import Endpoint
from tests.apicurio import Apicurio
from tests.formats.test_registry import CONNECTION, framed

from .rig import SINK, address, every
from .test_registry import ONE, TWO
from .test_topic_faults import finish

KEY = {"type": "record", "name": "K", "fields": [{"name": "k", "type": "int"}]}


@pytest.mark.all
@pytest.mark.timeout(900)
@pytest.mark.parametrize("transform", [None, address(every)])
def test_replay_without_topics_and_registry(rig, tmp_path, transform):
    topics = [rig.topic(), rig.topic()]

    def declare(columns, **source):
        source = Topic(topics, value=Avro(columns, registry=CONNECTION), **source)
        sink = Append(SINK, columns=", ".join(f"{column.name} {column.type}" for column in source.columns))
        return Pipeline(name="p", source=source, transform=transform, sinks=[sink], keep_records="forever")

    with Apicurio(tmp_path / "registry") as registry:
        rig.endpoints = {CONNECTION: registry.endpoint}
        for n, (topic, schema) in enumerate(zip(topics, (ONE, TWO), strict=True)):
            value = framed(registry.register(f"{topic}-value", schema), schema, {"a": n, "b": "x"})
            key = framed(registry.register(f"{topic}-key", KEY), KEY, {"k": n + 7})
            rig.send(topic, value, framed(99_999, ONE, {"a": 9}), keys=[key, key])
        spec = declare("a int")
        finish(rig, spec, *rig.begin(spec))
    rig.client.admin.delete_topics(topics)
    # With another URL, no worker's cache can answer.
    rig.endpoints = {CONNECTION: Endpoint(f"{rig.endpoints[CONNECTION].url}/gone")}
    spec = declare("a int, b string", key=Avro("k int", registry=CONNECTION))
    finish(rig, spec, *rig.begin(spec, clears=1))
    with rig.ledger.snapshot() as conn:
        assert conn.exec_driver_sql("select a, b, k from rows order by a").all() == [(0, None, 7), (1, "x", 8)]
