"""A key that would lose nanoseconds is refused, so different keys are never merged."""

import json
from contextlib import ExitStack
from io import BytesIO

import pytest
from fastavro import schemaless_writer
from google.protobuf.timestamp_pb2 import Timestamp
from msgspec import msgpack

from ratchet import (
    Avro,
    Debezium,
    First,
    Json,
    KafkaConnect,
    MessagePack,
    Pipeline,
    Protobuf,
    Route,
    Topic,
    Upsert,
)
from ratchet.errors import TransformError
from ratchet.spec.types import as_stored
from ratchet.testing import Record, Sandbox, run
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
def test_first_key_with_nanoseconds_is_named(name):
    key, encode = KEYS[name]
    topic = Topic("t", key=key, value=Json("v int"))
    columns = ", ".join(f"{each.name} {as_stored(each.type)}" for each in topic.key_columns)
    spec = Pipeline(name="t", source=topic, sinks=[Upsert("ticks", key=columns, columns="v int")])
    records = [Record({"v": 1}, encode(nanos)) for nanos in (0, 1000, 2000, 2100, 3000, 3001)]
    assert len(run(spec, records[:3])["ticks"]) == 3
    with pytest.raises(TransformError, match="t-0 offset 3: column at has nanoseconds"):
        run(spec, records)


def test_only_the_key_of_a_first_must_be_exact():
    def load(key, other):
        sink = First("events", key=key, columns=other)
        spec = Pipeline(name="t", source=Topic("t", value=Json("id int, at timestamp")), sinks=[sink])
        return run(spec, [{"id": nanos, "at": text(nanos)} for nanos in (100, 200)])["events"]

    assert len(load("id int", "at timestamp")) == 2
    with pytest.raises(TransformError, match="offset 0: .* could merge in sink 'events'"):
        load("at timestamp", "id int")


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


@pytest.mark.parametrize("is_mirror", [True, False])
def test_loading_resumes_with_a_bigint_key(sandbox, is_mirror):
    box = sandbox(pipeline(is_mirror=is_mirror))
    box.commit([event(0, 0)])
    with pytest.raises(TransformError, match="offset 1: .*`at bigint`"):
        box.commit([event(100, 100), event(200, 200)])
    box.deploy(pipeline("bigint", "ticks_2", is_mirror=is_mirror))
    box.commit()
    box.replay(1)
    assert values(box) == [0, 100, 200] and box.verify() == []
