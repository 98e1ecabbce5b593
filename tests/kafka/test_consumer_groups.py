"""Pipelines that start from a consumer group, and routes with different starting positions."""

import ast
import json
import subprocess
from datetime import UTC, datetime
from functools import partial
from uuid import uuid4

import confluent_kafka
import pytest
from kafka import TopicPartition

from ratchet import Accumulate, Append, ConsumerGroup, First, Json, Pipeline, Route, Topic
from ratchet.commands.preview import preview
from ratchet.commands.status import status
from ratchet.errors import NotGranted, NotMigrated, SpecError
from ratchet.ledger.connection import Ledger
from ratchet.operate.doctor.topics import _begin
from ratchet.operate.migrate import migrate
from ratchet.operate.next_plan import upcoming
from ratchet.source.kafka import Kafka
from tests.source.topics import producer
from tests.unit.test_docs import ROOT
from tests.until import until

from .driven import Driven, send
from .groups import member

pytestmark = pytest.mark.all
VALUE = Json("a bigint")


def single(topics, begin):
    return Pipeline(name="p", source=Topic(topics, value=VALUE, begin=begin), sinks=[Append("t", columns="a bigint")])


def routed(begins):
    routes = [
        Route(Topic(topic, value=VALUE, begin=begin), sinks=[Append(f"t{n}", columns="a bigint")])
        for n, (topic, begin) in enumerate(begins.items())
    ]
    return Pipeline(name="p", routes=routes)


def plan(driven, spec):
    """Start a transaction, and return its positions."""
    migrate(driven.ledger.url, [spec])
    begun = driven.begin(spec, uuid4().hex)
    assert "no effect" not in begun.message
    ranges = (r for part in begun.slices for r in part.ranges)
    return sorted((*r.place, offset) for r in ranges for offset in range(r.from_offset, r.until_offset))


@pytest.fixture
def driven(ledger_url, client, kafka_properties):
    with Ledger(ledger_url) as ledger:
        yield Driven(ledger, client, kafka_properties)


@pytest.fixture
def group():
    return ConsumerGroup(f"connect-{uuid4().hex}")


@pytest.mark.parametrize("with_routes", [False, True])
def test_takeover_has_no_gap_or_overlap(driven, make_topic, group, with_routes):
    topics = [make_topic(3), make_topic(2)]
    for topic in topics:
        send(driven.properties, topic, 20, partitions=2)
    spec = routed(dict.fromkeys(topics, group)) if with_routes else single(topics, group)
    with member(driven.properties, group.name, topics, 33) as consumed:
        with pytest.raises(SpecError, match=r"has live members.*Stop its consumers"):
            plan(driven, spec)
        assert "has live members" in str(*_begin(driven.properties, driven.ledger, spec))
    committed = driven.client.mirrored(group.name, topics)
    assert "33 earlier offsets" in upcoming(driven.ledger, spec, partial(driven.client.offsets, spec.source)).begins
    everything = sorted((topic, p, offset) for topic in topics for p in (0, 1) for offset in range(10))
    assert sorted(consumed + plan(driven, spec)) == everything
    assert driven.client.mirrored(group.name, topics) == committed
    send(driven.properties, topics[0], 1)
    with member(driven.properties, group.name, topics, 8):
        assert plan(driven, spec) == [(topics[0], 0, 10)]


@pytest.mark.parametrize("remedy", ["first", "no begin"])
def test_history_after_a_takeover_is_refused_if_it_may_count_twice(driven, make_topic, group, remedy):
    live, history = make_topic(), make_topic()
    send(driven.properties, live, 3)
    send(driven.properties, history, 1)
    driven.client.mirror(group.name, {(live, 0): 1})

    def spec(topics, *sinks, begin=group):
        return Pipeline(name="p", source=Topic(topics, value=VALUE, begin=begin), sinks=sinks)

    sinks = Append("t", columns="a bigint"), Accumulate("n", count="n"), Accumulate("peak", max="a bigint")
    plan(driven, spec(live, *sinks))
    both, problem = spec([live, history], *sinks), f"if {history} holds its output, those would count twice in 't', 'n'"
    with pytest.raises(NotMigrated, match=problem):
        migrate(driven.ledger.url, [both])
    with pytest.raises(SpecError, match=problem):
        driven.begin(both, "refused")
    assert [each.severity for each in _begin(driven.properties, driven.ledger, both)] == ["fault"]
    if remedy == "first":
        corrected = spec([live, history], First("once", key="a bigint"), Accumulate("total", of="once", count="n"))
    else:
        corrected = spec([live, history], *sinks, begin="earliest")
    assert plan(driven, corrected) == [(history, 0, 0)]
    assert [each.severity for each in _begin(driven.properties, driven.ledger, corrected)] == ["ok"]


def test_takeover_of_an_existing_table_warns_until_it_starts(driven, make_topic, group):
    topic = make_topic()
    send(driven.properties, topic, 3)
    driven.client.mirror(group.name, {(topic, 0): 1})
    with driven.ledger.begin() as conn:
        conn.exec_driver_sql(
            "create table old (a bigint, _topic text, _partition int, _offset bigint, _n int, _txid bigint)"
        )
    spec = single(topic, group).model_copy(update={"sinks": [Append("old", columns="a bigint", existing=True)]})
    assert "append to the existing table of 'old' again" in str(migrate(driven.ledger.url, [spec]).advice)
    plan(driven, spec)
    assert migrate(driven.ledger.url, [spec]).advice == ()


@pytest.mark.all
def test_java_consumer_with_the_new_rebalance_protocol(driven, make_topic, group):
    topic = make_topic()
    send(driven.properties, topic, 3)
    command = ["java", "-cp", f"{ROOT}/.jars/broker/*", "org.apache.kafka.tools.consumer.ConsoleConsumer"]
    command += ["--bootstrap-server", driven.properties["bootstrap.servers"], "--topic", topic, "--group", group.name]
    command += ["--from-beginning", "--max-messages", "5", "--command-property", "group.protocol=consumer"]
    with subprocess.Popen(command) as consumer:
        try:
            until("the consumer commits", lambda: driven.client.mirrored(group.name, [topic]), 90)
            with pytest.raises(SpecError, match="has live members"):
                plan(driven, single(topic, group))
            send(driven.properties, topic, 4)
            assert consumer.wait(60) == 0
        finally:
            consumer.kill()
    assert plan(driven, single(topic, group)) == [(topic, 0, 5), (topic, 0, 6)]


@pytest.mark.parametrize("with_routes", [False, True])
def test_unusable_offsets(driven, make_topic, group, with_routes):
    other, topic = sorted([make_topic(4), make_topic(4)])
    send(driven.properties, topic, 9, partitions=3)

    def start(begin):
        return plan(driven, routed({other: "earliest", topic: begin}) if with_routes else single(topic, begin))

    with pytest.raises(SpecError, match=r"does not exist or has no committed offsets.*expired"):
        start(group)
    driven.client.mirror(group.name, {(topic, 0): 4})
    with pytest.raises(SpecError, match=rf"beyond the end of the log \({topic}-0 at 4\)"):
        start(group)
    driven.client.mirror(group.name, {(topic, 0): 3, (topic, 1): 1})
    driven.client.admin.delete_records({TopicPartition(topic, 1): 2})
    with pytest.raises(SpecError, match=f"no committed offset for {topic}-2, which.*not read {topic}-1") as error:
        start(group)
    advised = ast.literal_eval(str(error.value).rpartition("begin=")[2].rstrip("."))
    assert start(advised) == [(topic, 1, 2), (topic, 2, 0), (topic, 2, 1), (topic, 2, 2)]


@pytest.mark.parametrize("added_later", [False, True])
def test_each_route_has_its_own_start(driven, make_topic, group, added_later):
    rules = ["earliest", datetime.fromtimestamp(1, UTC), {0: 2}, group, "latest"]
    begins = {make_topic(): rule for rule in rules}
    topics = list(begins)
    for topic in topics:
        send(driven.properties, topic, 1, at_ms=500)
        send(driven.properties, topic, 3, at_ms=1500)
    driven.client.mirror(group.name, {(topics[3], 0): 3})
    planned = plan(driven, routed({topics[0]: "earliest"})) if added_later else []
    planned += plan(driven, routed(begins))
    assert sorted(planned) == sorted((topic, 0, at) for first, topic in enumerate(topics) for at in range(first, 4))
    send(driven.properties, topics[0], 1)
    changed = routed(begins | {topics[2]: {0: 0}})
    notice = f"begin of topic {topics[2]} has no effect"
    assert notice in driven.begin(changed, "changed").message
    assert notice in str(*_begin(driven.properties, driven.ledger, changed))


def test_preview_starts_at_the_group(driven, make_topic, group, monkeypatch, capsys):
    topic = make_topic()
    send(driven.properties, topic, 3)
    driven.client.mirror(group.name, {(topic, 0): 1})
    spec = routed({topic: group})
    migrate(driven.ledger.url, [spec])
    monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: spec)
    monkeypatch.setenv("RATCHET_LEDGER_URL", driven.ledger.url)
    monkeypatch.setenv("RATCHET_KAFKA", json.dumps(driven.properties))
    monkeypatch.delenv("RATCHET_SPARK", raising=False)
    capsys.readouterr()
    preview("p", as_json=True)
    assert [row["a"] for row in json.loads(capsys.readouterr().out)["sinks"]["t0"]] == [1, 2]


@pytest.mark.parametrize("added_later", [False, True])
def test_status_explains_a_refused_begin(driven, make_topic, group, monkeypatch, capsys, added_later):
    first, topic = make_topic(), make_topic()
    for each in (first, topic):
        send(driven.properties, each, 3)
    if added_later:
        plan(driven, routed({first: "earliest"}))
    monkeypatch.setenv("RATCHET_LEDGER_URL", driven.ledger.url)
    monkeypatch.setenv("RATCHET_KAFKA", json.dumps(driven.properties))
    monkeypatch.setattr("ratchet.commands.retained_offsets._PATIENCE_SECONDS", 60)

    def report(begin):
        spec = routed({first: "earliest", topic: begin}) if added_later else single(topic, begin)
        migrate(driven.ledger.url, [spec])
        monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: spec)
        capsys.readouterr()
        status("p")
        return capsys.readouterr().out

    with member(driven.properties, group.name, [topic], 2):
        assert "has live members, so its offsets can still change. Stop its consumers" in report(group)
    assert "WARNING" not in report(group)
    assert "offset 9 is out of range" in report({0: 9})
    assert "is in the future" in report(datetime(2999, 1, 1, tzinfo=UTC))


def test_topic_created_after_the_takeover(driven, make_topic, group):
    topic, later = make_topic(), uuid4().hex
    send(driven.properties, topic, 2)
    driven.client.mirror(group.name, {(topic, 0): 1})
    spec = routed({later: group, topic: group})
    assert plan(driven, spec) == [(topic, 0, 1)]
    send(driven.properties, make_topic(name=later), 1)
    assert plan(driven, spec) == [(later, 0, 0)]


@pytest.mark.all
def test_missing_privilege_is_named(bobs):
    with Kafka(bobs) as client, pytest.raises(NotGranted, match="DESCRIBE on consumer group 'old'"):
        client._group("old")


@pytest.mark.all
def test_saved_starts_need_no_privilege(bobs):
    with Kafka(bobs) as client:
        assert client._group_metadata("old") == ({}, "the Kafka user lacks DESCRIBE on consumer group old")


def test_open_transaction_delays_the_takeover(driven, make_topic, group):
    topic = make_topic()
    send(driven.properties, topic, 6)
    driven.client.mirror(group.name, {(topic, 0): 1})
    job = producer(driven.properties, **{"transactional.id": group.name})
    consumer = confluent_kafka.Consumer({**driven.properties, "group.id": group.name})
    job.init_transactions(60)
    job.begin_transaction()
    job.send_offsets_to_transaction([confluent_kafka.TopicPartition(topic, 0, 4)], consumer.consumer_group_metadata())
    consumer.close()
    with pytest.raises(SpecError, match=rf"open Kafka transaction \({topic}-0\)"):
        plan(driven, single(topic, group))
    job.commit_transaction(60)
    until("the transaction has ended", lambda: not driven.client._group(group.name).pending)
    assert plan(driven, single(topic, group)) == [(topic, 0, 4), (topic, 0, 5)]


@pytest.mark.parametrize("added_later", [False, True])
def test_doctor_finds_a_group_that_went_on(driven, make_topic, group, added_later):
    other, topic = make_topic(), make_topic()
    for each in (other, topic):
        send(driven.properties, each, 5)
    spec = routed({other: "earliest", topic: group}) if added_later else single(topic, group)
    if added_later:
        plan(driven, routed({other: "earliest"}))

    def findings():
        return [each.what for each in _begin(driven.properties, driven.ledger, spec) if each.severity != "ok"]

    driven.client.mirror(group.name, {(topic, 0): 1, (other, 0): 3})
    plan(driven, spec)
    assert findings() == []
    driven.client.mirror(group.name, {(topic, 0): 4})
    (finding,) = findings()
    assert finding.endswith(f"both process {topic}-0[1,4)")
    driven.client.admin.delete_groups([group.name])
    assert findings() == []


def test_deleted_marker_is_not_called_a_record(driven, make_topic, group):
    topic, writer = make_topic(), producer(driven.properties, **{"transactional.id": group.name})
    writer.init_transactions(60)
    writer.begin_transaction()
    writer.produce(topic, b'{"a": 1}')
    writer.commit_transaction(60)
    until("the marker is written", lambda: driven.client.offsets(topic).stable == {0: 2})
    driven.client.mirror(group.name, {(topic, 0): 1})
    driven.client.admin.delete_records({TopicPartition(topic, 0): 2})
    with pytest.raises(SpecError, match=r"\[1,2\).*only transaction markers.*begin=\{0: 2\}"):
        plan(driven, single(topic, group))
