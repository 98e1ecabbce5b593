"""Every Kafka Connect type has one meaning: in events, records and keys, in JSON and Avro, at any depth."""

import json
import math
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from ratchet import Avro, Debezium, Json, KafkaConnect, Topic
from ratchet.formats.envelope import Envelope
from ratchet.formats.registry import client as registry
from ratchet.testing import Record
from ratchet.testing.records import batch_of

from .conformance import Case, Conformance
from .connect_records import (
    array,
    avro_schema,
    avro_value,
    change,
    change_schema,
    decimal,
    mapping,
    plain,
    struct,
    temporal,
)
from .test_registry import answering, framed

DAY, AT, MILLIS = date(2024, 5, 1), datetime(2024, 5, 1, 10, tzinfo=UTC), 1714557600000
STRING, DATE = plain("string"), temporal("Date", "int32")
JSON = {"type": "string", "name": "io.debezium.data.Json"}
VARIABLE = struct(scale=plain("int32"), value=plain("bytes")) | {"name": "io.debezium.data.VariableScaleDecimal"}


class Rejected(str):
    """A part of the expected dead letter's reason."""


LOGICAL = [
    ("decimal(12,2)", decimal(2), "BOI=", Decimal("12.50")),
    ("decimal(12,4)", decimal(2), "1234", Decimal("-26588.24")),
    ("decimal(12,1)", decimal(2), "Yw==", Rejected("0.99")),
    ("double", decimal(2), "BOI=", 12.5),
    ("bigint", VARIABLE, {"scale": 0, "value": "Fg=="}, 22),
    ("bigint", VARIABLE, {"scale": 1, "value": "Fg=="}, Rejected("2.2")),
    ("date", DATE, 19844, DAY),
    ("timestamp(millis)", temporal("ZonedTimestamp", "string"), "2024-05-01T12:00:00+02:00", AT),
    ("json", struct(j=JSON, t=temporal("ZonedTime", "string")), {"j": "", "t": "10:15Z"}, '{"j": "", "t": "10:15Z"}'),
    ("int", DATE, 19844, 19844),
    ("timestamp(micros)", DATE, 19844, AT.replace(hour=0)),
    ("timestamp(micros)", temporal("Timestamp"), MILLIS, AT),
    ("timestamp", temporal("MicroTimestamp"), MILLIS * 1000, AT),
    ("timestamp", temporal("NanoTimestamp"), -1000, datetime(1969, 12, 31, 23, 59, 59, 999999, tzinfo=UTC)),
    ("timestamp(micros)", temporal("MicroTime"), 5, Rejected("a time according to")),
    ("timestamp(micros)", temporal("MicroDuration"), 5, Rejected("a duration according to")),
    ("date", temporal("Year", "int32"), 2024, Rejected("a year according to")),
    ("date", temporal("IsoDate", "string"), "2024-05-01Z", DAY),
    ("time", temporal("IsoTime", "string"), "10:15:00Z", "10:15:00.000000"),
    ("time", temporal("Time", "int32"), 1500, "00:00:01.500000"),
    ("time", temporal("MicroTime"), -1, Rejected("found -1")),
    ("timestamp", temporal("ZonedTimestamp", "string"), "infinity", Rejected('infinity="null"')),
    ("timestamp", temporal("MicroTimestamp"), 9223372036825200000, Rejected("found infinity")),
    ("json", JSON, '{"a":1}', '{"a": 1}'),
    ("string", JSON, '{"a":1}', '{"a":1}'),
    (
        "json",
        struct(d=DATE, m=decimal(2), s=STRING),
        {"d": 0, "m": "BOI=", "s": "1"},
        '{"d": "1970-01-01", "m": 12.50, "s": "1"}',
    ),
]
OTHERS = [
    ("decimal(12,2)", STRING, "1250", Decimal("1250.00"), {}),
    ("decimal(12,2)", STRING, "12.50", Decimal("12.50"), {}),
    ("decimal(12,2)", STRING, "BOI=", Rejected("BOI="), {}),
    ("decimal(12,2)", decimal(2), "1250", Decimal("-26587.00"), {"decimals": "string", "scales": {"v": 1}}),
    ("decimal(12,2)", plain("double"), 12.1, Decimal("12.10"), {"decimals": "double"}),
    ("string", decimal(2), "BOI=", "12.50", {}),
    ("bigint", decimal(0), "Fg==", 22, {}),
    ("bigint", decimal(2), "BOI=", Rejected("12.50"), {}),
    ("binary", plain("bytes"), "AQI=", b"\1\2", {"binaries": "hex"}),
    ("binary", STRING, "AQI=", b"\1\2", {}),
    ("binary", STRING, "cafe0102", Rejected('binaries="hex"'), {}),
    ("binary", STRING, "cafe0102", b"\xca\xfe\1\2", {"binaries": "hex"}),
    ("binary", STRING, "cafe", b"q\xa7\xde", {"binaries": "base64"}),
    ("binary", STRING, "-_8=", b"\xfb\xff", {"binaries": "base64-url-safe"}),
    ("boolean", plain("int16"), 1, True, {}),
    ("boolean", plain("int16"), 2, Rejected("found 2"), {}),
    ("smallint", plain("boolean"), True, 1, {}),
    ("timestamp", temporal("MicroTimestamp"), 9223372036825200000, None, {"infinity": "null"}),
    (
        "timestamp",
        temporal("ZonedTimestamp", "string"),
        "-infinity",
        datetime(1, 1, 1, tzinfo=UTC),
        {"infinity": "clamp"},
    ),
]


@pytest.fixture(scope="module")
def server():
    with answering(None) as server:
        yield server


def read(topic, record, **arguments):
    """Return column v of the record's row, or its error."""
    opened = Envelope(topic, **arguments).open(batch_of([record]))
    assert opened.rows.num_rows + opened.dead.num_rows == 1
    return Rejected(opened.dead["error"][0].as_py()) if opened.dead.num_rows else opened.rows["v"][0].as_py()


def readings(server, declared, schema, value, options, formats=(Debezium, KafkaConnect)):
    """Yield the result of reading one field in every way."""
    for format_ in formats:
        whole, payload = struct(v=schema), {"v": value}
        if format_ is Debezium:
            whole, payload = change_schema(whole), change(payload)
        avro = avro_schema(whole)
        server.answers = [(200, {"schema": json.dumps(avro)})]
        registry._known.clear()
        ways = [(format_(f"v {declared}", registry="r", **options), framed(1, avro, avro_value(whole, payload)))]
        if format_ is not Avro:
            ways.append((format_(f"v {declared}", **options), {"schema": whole, "payload": payload}))
        for way, sent in ways:
            yield read(Topic("t", value=way), sent, endpoints={"r": server.endpoint})
            if format_ is KafkaConnect:
                yield read(Topic("t", key=way, value=Json("x int")), Record({}, sent), endpoints={"r": server.endpoint})


def check(actual, expected):
    assert type(actual) is type(expected), actual
    assert expected in actual if isinstance(expected, Rejected) else actual == expected


@pytest.mark.parametrize(("declared", "schema", "value", "expected", "options"), [(*c, None) for c in LOGICAL] + OTHERS)
def test_the_schema_decides(server, declared, schema, value, expected, options):
    formats = (Debezium, KafkaConnect, Avro) if options is None else (Debezium, KafkaConnect)
    nested = expected if isinstance(expected, Rejected) else [{"a": [("k", expected)]}]
    for *case, result in (
        (declared, schema, value, expected),
        (f"{declared} from v.a", struct(a=schema), {"a": value}, expected),
        (f"array<struct<a: map<string, {declared}>>>", array(struct(a=mapping(schema))), [{"a": {"k": value}}], nested),
    ):
        for actual in readings(server, *case, options or {}, formats):
            check(actual, result)


@pytest.mark.parametrize(
    ("declared", "schema", "value", "expected"),
    [
        ("array<decimal(10,2)>", array(decimal(2)), ["BOI=", "Yw=="], [Decimal("12.50"), Decimal("0.99")]),
        ("array<decimal(10,2)>", array(decimal(2)), ["1234"], [Decimal("-26588.24")]),
        ("array<date>", array(DATE), [19844], [DAY]),
        ("array<timestamp>", array(temporal("MicroTimestamp")), [MILLIS * 1000], [AT]),
        ("array<json>", array(JSON), ['{"a":1}'], ['{"a": 1}']),
        ("array<binary>", array(plain("bytes")), ["AQI="], [b"\1\2"]),
        ("array<boolean>", array(plain("boolean")), [True], [True]),
    ],
)
def test_array_elements_follow_their_schema(server, declared, schema, value, expected):
    assert list(readings(server, declared, schema, value, {})) == [expected] * 6


def test_non_finite_floats_are_read(server):
    assert [math.isnan(each) for each in readings(server, "double", plain("double"), "NaN", {})] == [True] * 6
    assert set(readings(server, "float", plain("double"), "-Infinity", {})) == {-math.inf}


@pytest.mark.parametrize(
    ("declared", "value", "expected", "options"),
    [
        ("decimal(12,2)", "12.50", Rejected('decimals="string"'), {}),
        ("decimal(12,2)", "1250", Decimal(1250), {"decimals": "string"}),
        ("decimal(12,2)", "", Rejected("without digits"), {}),
        ("array<decimal(10,2)>", ["BOI=", None, "Yw=="], [Decimal("12.50"), None, Decimal("0.99")], {}),
        ("array<date>", [19844], [DAY], {}),
        ("array<json>", ['{"a":1}'], ['{"a": 1}'], {}),
        ("struct<wkb: binary, srid: int>", {"wkb": "AQI=", "srid": 4326}, {"wkb": b"\1\2", "srid": 4326}, {}),
        ("binary from v.wkb", {"wkb": "AQI=", "srid": 4326}, b"\1\2", {}),
        ("array<binary>", ["AQI="], [b"\1\2"], {}),
        ("boolean", True, True, {}),
        ("bigint", {"scale": 0, "value": "Fg=="}, 22, {}),
        ("bigint", "Fg==", 22, {"scales": {"v": 0}}),
        ("string", "__unchanged__", Rejected("REPLICA IDENTITY"), {"placeholder": "__unchanged__"}),
        ("binary", "/wE=", Rejected("REPLICA IDENTITY"), {"placeholder": "hex:ff01"}),
    ],
)
def test_without_a_schema_the_spec_decides(declared, value, expected, options):
    check(read(Topic("t", value=Debezium(f"v {declared}", **options)), change({"v": value})), expected)
    check(read(Topic("t", value=KafkaConnect(f"v {declared}", **options)), {"v": value}), expected)


def test_an_envelope_column_is_converted_only_if_it_comes_from_a_row():
    event = change({"m": "1234"}) | {"source": {"scn": "1234"}}
    for path, expected in (("after.m", "-26588.24"), ("source.scn", "1234")):
        topic = Topic("t", value=Debezium("x int", envelope=f"v decimal(12,2) from {path}"))
        check(read(topic, event), Decimal(expected))


@pytest.mark.parametrize(
    ("declared", "schema", "value", "expected"),
    [
        ("bigint", plain("int64"), 1, Rejected("schema and payload")),
        ("bigint not null", plain("int64"), 1, Rejected("KafkaConnect")),
        ("bigint from payload.v", DATE, 1, 1),
        ("decimal(12,2) from payload.v", decimal(2), "1234", Rejected("KafkaConnect")),
        ("decimal(12,2) from payload.v", decimal(2), "BOI=", Rejected("KafkaConnect")),
        ("date from payload.v", DATE, 19844, Rejected("wanted date")),
        ("decimal(12,2) from payload.v", decimal(2), 12, Decimal(12)),
        ("array<decimal(12,2)> from payload.v", array(decimal(2)), ["1234"], Rejected("KafkaConnect")),
        ("timestamp(micros) from payload.v", temporal("Timestamp"), MILLIS, Rejected("time.Timestamp")),
        ("timestamp(millis) from payload.v", temporal("Timestamp"), MILLIS, AT),
    ],
)
def test_plain_json_does_not_misread_connect_records(declared, schema, value, expected):
    record = {"schema": struct(v=schema), "payload": {"v": value}}
    check(read(Topic("t", value=Json(f"v {declared}")), record), expected)


@pytest.mark.parametrize(("other", "expected"), [("null", AT), ("string", AT), ("int", Rejected("several meanings"))])
def test_logical_types_survive_avro_unions_and_aliases(server, other, expected):
    def record(field):
        return {"type": "record", "name": "record", "fields": [field]}

    writer = record({"name": "old", "type": [other, avro_schema(temporal("Timestamp"))]})
    reader = record({"name": "v", "aliases": ["old"], "type": [other, "long"]})
    server.answers = [(200, {"schema": json.dumps(writer)})]
    registry._known.clear()
    topic = Topic("t", value=Avro("v timestamp(micros)", schema=json.dumps(reader), registry="r"))
    check(read(topic, framed(1, writer, {"old": MILLIS}), endpoints={"r": server.endpoint}), expected)


class TestKafkaConnect(Conformance):
    case = Case(
        KafkaConnect("id bigint not null, d date"),
        {
            b'{"id":1,"d":19844}': [(1, DAY)],
            b'\xef\xbb\xbf{"schema":null,"payload":{"id":2,"d":null}}': [(2, None)],
            b'{"id":null,"d":1}': None,
            b'{"schema":{"fields":5},"payload":{"id":1,"d":1}}': None,
            b'{"schema":null,"payload":null}': None,
            b"7": None,
            b"\xff": None,
        },
    )
