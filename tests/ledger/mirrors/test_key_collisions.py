"""Kafka keys that differ only in nanoseconds are never merged, and all other keys load as before."""

import json
from contextlib import ExitStack
from io import BytesIO

import pytest
from fastavro import schemaless_writer
from google.protobuf.timestamp_pb2 import Timestamp
from msgspec import msgpack

from ratchet import (
    Accumulate,
    Avro,
    Debezium,
    First,
    Json,
    KafkaConnect,
    MessagePack,
    Pipeline,
    Protobuf,
    Route,
    Sql,
    Topic,
    Upsert,
)
from ratchet.errors import Refused
from ratchet.formats.envelope import Envelope
from ratchet.ledger.topics import Topics
from ratchet.spark.execution.intake import Intake
from ratchet.spark.execution.tally import Tally
from ratchet.spark.servers import Servers
from ratchet.testing import Record, Sandbox
from ratchet.testing.records import batch_of
from ratchet.values.sightings import Kind
from tests.formats.connect_records import struct, temporal

BASE = 10**18
PROTO = 'syntax = "proto3"; import "google/protobuf/timestamp.proto"; message Key { google.protobuf.Timestamp at = 1; }'
AVRO = {
    "type": "record",
    "name": "Key",
    "fields": [{"name": "at", "type": {"type": "long", "logicalType": "timestamp-nanos"}}],
}


def connect(value, name="NanoTimestamp", kind="int64"):
    return {"schema": struct(at=temporal(name, kind)), "payload": {"at": value}}


def avro(nanos):
    schemaless_writer(buffer := BytesIO(), "long", BASE + nanos)
    return buffer.getvalue()


def protobuf(nanos):
    field = Timestamp(seconds=1, nanos=nanos).SerializeToString()
    return bytes([0x0A, len(field)]) + field


def text(nanos):
    return f"2026-03-02T10:00:00.{nanos:09}Z"


KEYS = {
    "connect": (KafkaConnect("at timestamp"), lambda n: connect(BASE + n)),
    "before 1970": (KafkaConnect("at timestamp"), lambda n: connect(n - BASE)),
    "zoned": (KafkaConnect("at timestamp"), lambda n: connect(text(n), "ZonedTimestamp", "string")),
    "time": (KafkaConnect("at time"), lambda n: connect(n, "NanoTime")),
    "no schema": (KafkaConnect("id int, at timestamp(nanos) from ts"), lambda n: {"id": 1, "ts": BASE + n}),
    "json": (Json("day timestamp(millis), at timestamp"), lambda n: {"day": 1772461800123, "at": text(n)}),
    "text": ("at timestamp", text),
    "seconds": ("at timestamp(seconds)", lambda n: f"1772461800.{n:09}"),
    "avro": (Avro("at timestamp", schema=json.dumps(AVRO)), avro),
    "protobuf": (Protobuf("at timestamp", schema=PROTO, message="Key"), protobuf),
    "msgpack": (MessagePack("at timestamp"), lambda n: msgpack.encode({"at": msgpack.Ext(-1, (n << 34).to_bytes(8))})),
}


@pytest.mark.parametrize("name", KEYS)
def test_task_finds_collisions_between_its_batches(name):
    key, encode = KEYS[name]
    envelope = Envelope(Topic("t", key=key, value=Json("v int")), key_digits=True)
    collisions = []
    for offset, nanos in enumerate([0, 1100, 1100, 2000, 2000, 100, 1200, 3001, 3000]):
        opened = envelope.open(batch_of([Record({"v": 1}, encode(nanos))], [offset]))
        assert opened.rows.num_rows == 1
        spans = (spans[0] for sign, spans in opened.sightings.items() if sign.kind is Kind.KEY_COLLISION)
        collisions += [(first.offset, last.offset) for first, last in spans]
    assert collisions == [(0, 5), (2, 6), (7, 8)]


def pipeline(key="timestamp", sink="ticks", value="int", *, is_mirror=True):
    topic = Topic("t", key=KafkaConnect(f"at {key}"), value=(Debezium if is_mirror else Json)(f"v {value}"))
    sinks = [Upsert(sink, key=f"at {key}", columns=f"v {value}")]
    layout = {"routes": [Route(topic, sinks=sinks)]} if is_mirror else {"source": topic, "sinks": sinks}
    return Pipeline(name="t", on_bad_row="dead_letter", **layout)


def event(nanos, v=1, op="c"):
    return Record({"op": op, "before": {}, "after": {"v": v}, "v": v}, connect(BASE + nanos), topic="t")


def values(box):
    return sorted(row["v"] for row in box.query(f"table {box.spec.sinks[0].name}"))


@pytest.fixture
def sandbox(postgres):
    with ExitStack() as stack:
        yield lambda spec: stack.enter_context(Sandbox(spec, postgres.ledger_url))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second", "is_mirror"), [([5000], [100, 200], True), ([0], [100], True), ([100], [0], False)]
)
def test_collision_is_refused_and_its_remedy_works(sandbox, first, second, is_mirror):
    box = sandbox(pipeline(is_mirror=is_mirror))
    box.commit([event(n, n) for n in first])
    with pytest.raises(Refused, match=f"and offset {len(second)} of t-0 differ by less than a .*`at bigint`"):
        box.commit([event(n, n) for n in second])
    assert values(box) == first
    box.deploy(pipeline("bigint", "ticks_2", is_mirror=is_mirror))
    box.commit()
    box.replay(1)
    assert values(box) == sorted(first + second) and box.verify() == []


@pytest.mark.slow
def test_keys_that_never_coexist_are_loaded(sandbox):
    box = sandbox(pipeline())
    box.commit([event(100), event(1100), event(2100), event(3000), event(4100)])
    box.commit([event(100, 2), event(1100, op="d"), event(1000, 3), event(2100, op="d"), event(3000, 4)])
    box.commit([event(2200, 5), event(1000, 6)])
    box.replay(2)
    # Earlier releases stored no digits.
    box.query("update ratchet.slices set sightings = null where txid = 1")
    box.commit([event(4100, 7)])
    assert values(box) == [2, 4, 5, 6, 7] and box.verify() == []
    with pytest.raises(Refused, match="less than a microsecond"):
        box.commit([event(4200, op="d")])


@pytest.mark.slow
@pytest.mark.parametrize("revise", [Sandbox.release, Sandbox.replay])
def test_dead_letter_cannot_be_merged_later(sandbox, revise):
    box = sandbox(pipeline())
    box.commit([event(100, 2**40), event(5000, 5)])
    box.commit([event(200, 2)])
    box.deploy(pipeline(value="bigint"))
    with pytest.raises(Refused, match="offset 0 of t-0 and offset 2 of t-0"):
        revise(box, 1)
    assert values(box) == [2, 5]


@pytest.mark.slow
def test_release_across_a_deletion_recommends_a_replay(sandbox):
    box = sandbox(pipeline())
    box.commit([event(100, 2**40), event(100, op="d"), event(200, 2**41)])
    box.deploy(pipeline(value="bigint"))
    for revise in [box.release, *[box.replay] * (box.spec.max_failures - 1)]:
        with pytest.raises(Refused, match=r"was deleted in between, .*`ratchet replay t --from 1 "):
            revise(1)
    box.commit()
    assert values(box) == [2**41] and box.verify() == []


def job_warnings(spec, records):
    tally = Intake.of(spec, Topics.one("t"), Servers({}, {}), None).tally(
        iter([batch_of(records, range(len(records)))])
    )
    assert tally.cut or not tally.warnings
    return Tally.sum([tally.to_json()] * 2).warnings


@pytest.mark.parametrize("name", KEYS)
def test_first_warns_of_a_truncated_kafka_key(name):
    key, encode = KEYS[name]
    source = Topic("t", key=key, value=Json("v int"))
    sink = First("ticks", key=f"at {'time' if name == 'time' else 'timestamp'}", columns="v int")
    spec = Pipeline(name="t", source=source, sinks=[sink])
    assert len(job_warnings(spec, [Record({"v": 1}, encode(100))])) == 1
    assert job_warnings(spec, [Record({"v": 1}, encode(1000))]) == ()


@pytest.mark.parametrize(
    ("sink", "select", "column"),
    [
        (Upsert("s", key="at timestamp", columns="v int"), None, None),
        (Upsert("s", key="at timestamp", columns="v int"), "at, v", "at"),
        (Upsert("s", key="renamed timestamp", columns="v int", order="v"), "at as renamed, v", "at"),
        (Upsert("s", key="sent timestamp", columns="v int", order="v"), None, "sent"),
        (First("s", key="exact timestamp", columns="sent timestamp"), None, None),
        (Accumulate("s", key="hour timestamp", count="n"), "date_trunc('hour', at) as hour", None),
    ],
)
def test_warning_names_only_unprotected_keys(sink, select, column):
    source = Topic("t", key="at timestamp", value=Json("v int, sent timestamp, exact timestamp"))
    transform = select and Sql(s=f"select {select} from records")  # noqa: S608
    spec = Pipeline(name="t", source=source, transform=transform, sinks=[sink])
    warnings = job_warnings(spec, [Record({"v": 1, "sent": text(100), "exact": text(1000)}, text(100))])
    assert [each.split()[1] for each in warnings] == [column] * bool(column)


@pytest.mark.slow
def test_remedy_for_a_key_from_the_value(sandbox):
    def spec(kind, sink):
        source = Topic("t", value=Json(f"at {kind}, v int"))
        return Pipeline(name="t", source=source, sinks=[First(sink, key=f"at {kind}", columns="v int")])

    records = [{"at": text(n), "v": n} for n in (100, 200)]
    box = sandbox(spec("timestamp", "ticks"))
    box.commit(records)
    assert values(box) == [100] and "merge in 'ticks'" in job_warnings(box.spec, records)[0]
    box.deploy(spec("string", "ticks_2"))
    box.replay(1)
    assert values(box) == [100, 200] and job_warnings(box.spec, records) == ()
