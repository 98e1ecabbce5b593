"""`ratchet init --pattern`."""

import json
from contextlib import closing
from uuid import uuid4

import pytest
from kafka import KafkaProducer

from ratchet.operate.project.routes import table_for
from ratchet.spec.declaration import sink_name
from ratchet.spec.loading import load_pipeline
from ratchet.testing import Record, run
from tests.shop import event

from .test_init import init as init


@pytest.mark.slow
def test_writes_routes_and_prints_later_ones(init, client, kafka_properties):
    command, folder = init
    prefix = uuid4().hex
    arguments = "shop", "--pattern", rf"{prefix}\..*"

    def publish(table, value=None, key=None):
        topic = f"{prefix}.public.{table}"
        client.admin.create_topics({topic: {"num_partitions": 1, "replication_factor": 1}}, wait_for_metadata=True)
        if value:
            with closing(KafkaProducer(bootstrap_servers=kafka_properties["bootstrap.servers"])) as producer:
                producer.send(topic, json.dumps(value).encode(), key and json.dumps(key).encode()).get(60)
        return Record(value, key, topic=topic)

    change = event("", "c", 7, 1, city="Oslo")
    records = [publish("Order-Lines", change.value, change.key), publish("clicks", {"url": "/"})]
    result = command(*arguments)
    assert result.exit_code == 0, result.output
    expected = {"shop.order_lines": [{"id": 7, "city": "Oslo"}], "shop.clicks": [{"url": "/"}]}
    assert run(load_pipeline("shop"), records).sinks == expected
    written = (folder / "shop.py").read_text()
    assert "already has a route" in command(*arguments).stderr

    later = publish("order_lines", change.value, change.key)
    publish("empty")
    publish("keyless", change.value)
    result = command(*arguments)
    assert result.exit_code == 3
    assert "empty is left out" in result.stderr and "message.key.columns" in result.stderr
    assert (folder / "shop.py").read_text() == written
    namespace = {}
    exec(written.replace("routes=[", "routes=[" + result.stdout.partition("\n")[2]), namespace)  # noqa: S102
    assert run(namespace["PIPELINE"], [later])["shop.order_lines_2"] == expected["shop.order_lines"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [(["("], "not a valid regular"), (["nowhere"], "no topic name"), ([".*", "--topic", "a"], "accepts only")],
)
def test_refusals_write_nothing(init, arguments, message):
    command, folder = init
    assert message in str(command("shop", "--pattern", *arguments).exception)
    assert not (folder / "shop.py").exists()


def test_table_names_are_legal_and_distinct():
    topics = ["db.eu.users", "db.us.users", "db.2024", "db.", "db." + "x" * 90, "db." + "x" * 91]
    names = []
    for topic in topics:
        names.append(sink_name(table_for("shop", topic, topics, names)))
    assert names[:3] == ["shop.eu_users", "shop.us_users", "shop.t_2024"]
    assert len(set(names)) == len(topics)
