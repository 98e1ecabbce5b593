"""With `timezone`, every format reads timestamps without a zone as local times, and leaves the others alone."""

import json
from datetime import UTC, datetime, timedelta
from io import BytesIO
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest
from fastavro import schemaless_writer
from google.protobuf.timestamp_pb2 import Timestamp
from msgspec import msgpack

from ratchet import (
    Append,
    Avro,
    CloudEvents,
    Csv,
    Debezium,
    Json,
    KafkaConnect,
    MessagePack,
    Periods,
    Pipeline,
    Protobuf,
    Text,
    Topic,
)
from ratchet.errors import MisreadValue, SpecError
from ratchet.formats.envelope import Envelope
from ratchet.formats.port import Use
from ratchet.formats.projection import project
from ratchet.spec.stored_formats import from_json, to_json
from ratchet.testing import Record, run
from ratchet.testing.records import batch_of

from .connect_records import array, change, plain, struct, temporal
from .lines import Lines
from .test_connect_types import read, readings
from .test_connect_types import server as server
from .wireformat import text

ZONE = "America/New_York"
LOCAL = {"timezone": ZONE}
TIMES = {
    "2026-03-02 01:30:00": "2026-03-02 06:30Z",
    "2026-07-01 23:59:59.5": "2026-07-02 03:59:59.5Z",
    "2026-03-08 01:59:59": "2026-03-08 06:59:59Z",
    "2026-03-08 02:30:00": "2026-03-08 07:30Z",  # skipped
    "2026-03-08 03:00:00": "2026-03-08 07:00Z",
    "2026-11-01 01:30:00": "2026-11-01 05:30Z",  # repeated
    "2026-11-01 02:00:00": "2026-11-01 07:00Z",
    "2050-07-01 12:00:00": "2050-07-01 16:00Z",
    "1800-01-01 00:00:00": "1800-01-01 04:56:02Z",
    "9999-12-31 23:59:59": "9999-12-31 23:59:59.999999Z",
}
ZONED = {
    "2026-03-02 01:30 UTC": "2026-03-02 01:30Z",
    "2026-03-02 01:30 +01": "2026-03-02 00:30Z",
    "2026-03-02T01:30:00Z": "2026-03-02 01:30Z",
    "2026-03-02 01:30-01": "2026-03-02 02:30Z",
}
CLOCK, INSTANT = datetime(2026, 3, 2, 1, 30, tzinfo=UTC), datetime(2026, 3, 2, 6, 30, tzinfo=UTC)
MILLIS = 1772415000000
EVENT = {"id": "1", "source": "s", "type": "t", "specversion": "1.0"}


def column(value, records, **options):
    opened = Envelope(Topic("t", value=value, **options)).open(batch_of(records))
    assert opened.dead["error"].to_pylist() == []
    return opened.rows["v"].to_pylist()


def avro_of(kind):
    schema = {"type": "record", "name": "R", "fields": [{"name": "v", "type": kind}]}

    def encode(value):
        schemaless_writer(buffer := BytesIO(), schema, {"v": value})
        return buffer.getvalue()

    return json.dumps(schema), encode


def text_formats(kind, **options):
    """Return each way to send a text for column v: a format, and a function that makes the record."""
    schema, avro = avro_of("string")
    proto = 'syntax = "proto3"; message R { string v = 1; }'
    v = f"v {kind}"
    return {
        "json": (Json(v, **options), lambda t: {"v": t}),
        "csv": (Csv(v, **options), str),
        "text": (Text(v, **options), str),
        "avro": (Avro(v, schema=schema, **options), avro),
        "protobuf": (Protobuf(v, schema=proto, message="R", **options), lambda t: text(1, t)),
        "messagepack": (MessagePack(v, **options), lambda t: msgpack.encode({"v": t})),
        "connect": (KafkaConnect(v, **options), lambda t: {"v": t}),
        "debezium": (Debezium(v, **options), lambda t: change({"v": t})),
        "cloudevents": (CloudEvents("id string", data=Json(v, **options)), lambda t: EVENT | {"data": {"v": t}}),
        "text data": (
            CloudEvents("id string", data=Text(v, **options)),
            lambda t: EVENT | {"datacontenttype": "text/plain", "data": t},
        ),
        "header": (Json(f"{v} from _headers.h", **options), lambda t: Record({}, headers={"h": t})),
    }


FORMATS = text_formats("timestamp", **LOCAL)


@pytest.mark.parametrize("name", FORMATS)
def test_texts(name):
    value, encode = FORMATS[name]
    for cases in (TIMES | ZONED, ZONED):
        assert column(value, [*map(encode, cases)]) == [*map(datetime.fromisoformat, cases.values())]


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("zone", [ZONE, "Australia/Lord_Howe", "Pacific/Apia", "Europe/Dublin"])
def test_scanner_agrees_with_the_reference_throughout_a_year(zone):
    clocks = [datetime(2011, 1, 1) + timedelta(minutes=47 * n) for n in range(11_200)]
    values = [json.dumps({"v": [{"at": str(each)}]}).encode() for each in clocks]
    decoded = Json("v array<struct<at: timestamp>>", timezone=zone).decoder(Use()).decode(pa.array(values))
    expected = [each.replace(tzinfo=ZoneInfo(zone)).astimezone(UTC) for each in clocks]
    assert decoded.columns["v"].flatten().field("at").to_pylist() == expected


def test_nested_values_but_not_documents_or_epoch_numbers():
    value = Json("v struct<m: map<string, timestamp>, j: json, n: timestamp(millis)>", **LOCAL)
    sent = {"m": {"k": "2026-03-02T01:30"}, "j": "2026-03-02T01:30", "n": MILLIS}
    assert column(value, [{"v": sent}]) == [{"m": [("k", INSTANT)], "j": '"2026-03-02T01:30"', "n": CLOCK}]


def test_timestamp_types_of_protobuf_and_messagepack_are_instants():
    proto = (
        'syntax = "proto3"; import "google/protobuf/timestamp.proto"; message R { google.protobuf.Timestamp v = 1; }'
    )
    seconds = Timestamp(seconds=MILLIS // 1000).SerializeToString()
    sent = b"\x0a%c%b" % (len(seconds), seconds)
    assert column(Protobuf("v timestamp", schema=proto, message="R", **LOCAL), [sent]) == [CLOCK]
    assert column(MessagePack("v timestamp", **LOCAL), [msgpack.encode({"v": CLOCK})]) == [CLOCK]


@pytest.mark.parametrize(("unit", "factor"), [("millis", 1), ("micros", 1000), ("nanos", 10**6)])
@pytest.mark.parametrize("prefix", ["local-", ""])
def test_avro_logical_types(prefix, unit, factor):
    kind = {"type": "long", "logicalType": f"{prefix}timestamp-{unit}"}
    cases = {clock: instant for clock, instant in TIMES.items() if unit != "nanos" or clock < "9"}
    clocks = [datetime.fromisoformat(f"{each}Z") for each in cases]
    numbers = [(each - CLOCK) // timedelta(milliseconds=1) * factor + MILLIS * factor for each in clocks]
    expected = [*map(datetime.fromisoformat, cases.values())] if prefix else clocks
    schema, encode = avro_of(kind)
    assert column(Avro("v timestamp", schema=schema, **LOCAL), [*map(encode, numbers)]) == expected
    # A union is parsed by fastavro.
    schema, encode = avro_of([kind, "boolean"])
    assert column(Avro("v timestamp", schema=schema, **LOCAL), [*map(encode, numbers[:-1])]) == expected[:-1]
    schema, encode = avro_of({"type": "array", "items": kind})
    assert column(Avro("v array<timestamp>", schema=schema, **LOCAL), [encode(numbers)]) == [expected]


PARTS = {"year": 2026, "month": 3, "day": 2, "hour": 1, "minute": 30, "second": 0, "nanos": 0}
CONNECT_TIMESTAMP = {"type": "int64", "name": "org.apache.kafka.connect.data.Timestamp"}


def structured(name, parts):
    return struct(**dict.fromkeys(parts, plain("int32"))) | {"name": f"io.debezium.time.{name}"}, parts


@pytest.mark.parametrize(
    ("schema", "value", "expected"),
    [
        (temporal("Timestamp"), MILLIS, INSTANT),
        (temporal("MicroTimestamp"), MILLIS * 1000, INSTANT),
        (temporal("NanoTimestamp"), MILLIS * 10**6 + 1001, INSTANT.replace(microsecond=1)),
        (temporal("IsoTimestamp", "string"), "2026-03-02T01:30:00Z", INSTANT),
        (*structured("StructuredTimestamp", PARTS), INSTANT),
        (CONNECT_TIMESTAMP, MILLIS, INSTANT),
        (temporal("Date", "int32"), 20514, INSTANT.replace(hour=5, minute=0)),
        (temporal("IsoDate", "string"), "2026-03-02Z", INSTANT.replace(hour=5, minute=0)),
        (temporal("ZonedTimestamp", "string"), "2026-03-02T01:30:00Z", CLOCK),
        (*structured("StructuredZonedTimestamp", PARTS | {"offsetSeconds": 0}), CLOCK),
        (plain("int64"), MILLIS, CLOCK),
    ],
)
def test_connect_types(server, schema, value, expected):
    formats = (Debezium, KafkaConnect) if schema is CONNECT_TIMESTAMP else (Debezium, KafkaConnect, Avro)
    assert set(readings(server, "timestamp(millis)", schema, value, LOCAL, formats)) == {expected}
    kind = "array<timestamp>" if "name" in schema else "array<timestamp(millis)>"
    assert all(each == [expected] for each in readings(server, kind, array(schema), [value], LOCAL, formats))


def test_connect_timestamp_as_its_avro_converter_writes_it(server):
    schema, encode = avro_of({"type": "long", "logicalType": "timestamp-millis"})
    server.answers = [(200, {"schema": schema})]
    topic = Topic("local", value=KafkaConnect("v timestamp", registry="r", **LOCAL))
    assert read(topic, b"\0\0\0\0\7" + encode(MILLIS), endpoints={"r": server.endpoint}) == INSTANT


def test_schemaless_numbers_are_local_except_for_the_time_of_the_event():
    assert column(Debezium("v timestamp(millis)", **LOCAL), [change({"v": MILLIS})]) == [INSTANT]
    metadata = Debezium("a int", envelope="v timestamp(millis) from ts_ms", **LOCAL)
    assert column(metadata, [change({}) | {"ts_ms": MILLIS}]) == [CLOCK]
    flattened = KafkaConnect("v timestamp(millis) from __source_ts_ms", **LOCAL)
    assert column(flattened, [{"__source_ts_ms": MILLIS}]) == [CLOCK]


def test_skipped_time_cannot_merge_keys_or_enter_a_strict_column():
    skipped = "which a clock change skips in America/New_York"
    assert skipped in read(Topic("t", value=Json("v timestamp strict", **LOCAL)), {"v": "2026-03-08 02:30"})
    for key, sent in (
        (Text("v timestamp", **LOCAL), "2026-03-08 02:30"),
        (KafkaConnect("v timestamp(seconds)", **LOCAL), {"v": 1772937000}),
    ):
        assert skipped in read(Topic("t", key=key, value=Json("x int")), Record({}, sent))


def test_projection_keeps_the_options_of_a_header():
    topic = Topic("t", value=Json("x int, v timestamp from _headers.h", **LOCAL))
    assert read(project(topic, topic.columns[1:]), Record("junk", headers={"h": "2026-03-02 01:30"})) == INSTANT


def pipeline(value, **options):
    options = {"timezone": ZONE, "event_time": "v", **options}
    return Pipeline(name="p", source=Topic("t", value=value), sinks=[Append("t", columns="v timestamp")], **options)


def halts(spec, records):
    try:
        run(spec, records)
    except MisreadValue as error:
        return [str(error)]
    return []


@pytest.mark.parametrize("name", sorted(FORMATS.keys() - {"debezium"}))
def test_halt_ends_when_the_zone_is_declared(name):
    value, encode = text_formats("timestamp")[name]
    records = [encode("2026-03-02 01:30:00")]
    (halt,) = halts(pipeline(value), records)
    setting = f"data={type(value.data).__name__}" if isinstance(value, CloudEvents) else f"value={type(value).__name__}"
    assert f'set {setting}(…, timezone="{ZONE}")' in halt and 'timezone="UTC"' in halt
    for zone in (ZONE, "UTC"):
        assert halts(pipeline(text_formats("timestamp", timezone=zone)[name][0]), records) == []
    assert halts(pipeline(value), [encode("2026-03-02 01:30:00Z")]) == []


@pytest.mark.parametrize(
    ("key", "sent", "setting"),
    [
        ("v timestamp", "2026-03-02 01:30", 'Text("v timestamp"'),
        (Json("v timestamp"), {"v": "2026-03-02 01:30"}, "Json(…"),
    ],
)
def test_halt_about_a_key(key, sent, setting):
    def declare(key):
        source, sinks = Topic("t", key=key, value=Json("x int")), [Append("t", columns="v timestamp")]
        return Pipeline(name="p", source=source, sinks=sinks, timezone=ZONE, event_time="v")

    (halt,) = halts(declare(key), [Record({"x": 1}, sent)])
    assert f'set key={setting}, timezone="{ZONE}"), or' in halt
    result = run(declare((Text if isinstance(key, str) else Json)("v timestamp", **LOCAL)), [Record({"x": 1}, sent)])
    assert ([row["v"] for row in result["t"]], result.drift) == ([INSTANT], ())
    assert halts(declare("v timestamp"), [Record({"x": 1}, "2026-03-02 01:30Z")]) == []


def test_one_record_without_a_zone_halts():
    records = [{"v": "2026-03-02 01:30Z", "n": 1}] * 500
    records[3], records[401] = {"v": "2026-03-02 01:30", "n": "x"}, {"v": "2026-03-02 01:30", "n": 1}
    spec = pipeline(Json("v timestamp, n int"))
    assert halts(spec, records[:401]) == []
    assert "offset 401: column v has a time without a zone" in halts(spec, records)[0]


def test_halt_needs_dates_in_another_zone():
    value, records = KafkaConnect("v timestamp not null"), [{"v": "2026-03-02 01:30"}]
    days = Periods("v", every="day", lateness=timedelta(0), timezone="Asia/Tokyo")
    assert halts(pipeline(value, timezone="UTC"), records) == []
    assert halts(pipeline(value, event_time=None), records) == []
    event = {"schema": struct(v=temporal("Timestamp")), "payload": {"v": MILLIS}}
    (halt,) = halts(pipeline(value, event_time=None, timezone="UTC", close=days), [event])
    assert "Asia/Tokyo" in halt


def test_only_other_values_than_the_defaults_are_hashed_and_stored():
    def identity(**options):
        spec = pipeline(Json("v timestamp", **options))
        return spec.plan_hash, spec.event_column.definition, json.dumps(to_json(spec.source.value))

    assert identity() == identity(timezone="UTC", nul_replacement=None)
    assert not {"timezone", "nul_replacement"} & json.loads(identity()[2])["fields"].keys()
    assert all(
        len({*each}) == 3 for each in zip(identity(), identity(**LOCAL), identity(nul_replacement=""), strict=True)
    )
    before, after = Json("v timestamp"), Json("v timestamp", nul_replacement="", **LOCAL)
    for old, new in ((before, after), (after, before)):
        assert dict(from_json(to_json(old), new)) == dict(old)


@pytest.mark.parametrize(
    ("declare", "problem"),
    [
        (lambda: Json("v timestamp", timezone="New York"), "not a time zone"),
        (lambda: CloudEvents("id string", **LOCAL), "data=Json"),
        (lambda: Lines("v timestamp", **LOCAL), "Extra inputs"),
    ],
)
def test_invalid_option(declare, problem):
    with pytest.raises(SpecError, match=problem):
        declare()
