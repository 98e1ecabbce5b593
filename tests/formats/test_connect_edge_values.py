"""Bit strings, structured and out-of-range times, TOAST placeholders and misspelled fields, in JSON and Avro."""

from base64 import b64encode
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from ratchet import Avro, Debezium, KafkaConnect, Pipeline, Topic, Upsert
from ratchet.testing import Record, run

from .connect_records import array, change, change_schema, decimal, mapping, plain, struct, temporal
from .test_connect_types import DATE, STRING, VARIABLE, Rejected, check, read, readings, server

__all__ = ["server"]

TOAST = "__debezium_unavailable_value"
UNAVAILABLE = Rejected("REPLICA IDENTITY")
YEARS, ONE_DAY = Rejected("outside the years 1 to 9999"), Rejected("outside a day, and a bigint column keeps it")
NANOS = temporal("NanoTimestamp")
DAY, CLOCK = {"year": 2031, "month": 3, "day": 4}, {"hour": 1, "minute": 6, "second": 7, "nanos": 8000}
AT = datetime(2031, 3, 4, 1, 6, 7, 8, tzinfo=UTC)


def bits(length):
    return {"type": "bytes", "name": "io.debezium.data.Bits", "parameters": {"length": str(length)}}


def unscaled(number):
    return b64encode(number.to_bytes(number.bit_length() // 8 + 1)).decode()


@pytest.mark.parametrize(
    ("declared", "schema", "value", "expected"),
    [
        ("int", bits(16), "NBI=", 0x1234),
        ("int", bits(16), "", 0),
        ("smallint", bits(16), "//8=", Rejected("65535")),
        ("decimal(20,0)", bits(64), "//////////8=", Decimal(2**64 - 1)),
        ("binary", bits(16), "NBI=", b"\x34\x12"),
        ("json", bits(16), "NBI=", '"NBI="'),
        ("timestamp", NANOS, -4852116231933722724, Rejected("9999-12-31, which overflowed")),
        ("timestamp", NANOS, -4852202631933722624, Rejected('infinity="clamp"')),
        ("timestamp", NANOS, -6795364578871345152, Rejected("0001-01-01")),
        ("timestamp", NANOS, -4852116232000000000, datetime(1816, 3, 30, 5, 56, 8, tzinfo=UTC)),
        ("time", temporal("MicroTime"), 86400000000, ONE_DAY),
        ("time", temporal("MicroTime"), -1800000000, ONE_DAY),
        ("bigint", temporal("MicroTime"), -1800000000, -1800000000),
        ("timestamp", temporal("Timestamp"), -63000000000000, YEARS),
        ("date", DATE, 6674000, YEARS),
        ("date", temporal("IsoDate", "string"), "+20242-10-01Z", YEARS),
        ("json", temporal("IsoDate", "string"), "+20242-10-01Z", '"+20242-10-01Z"'),
    ],
)
def test_logical_types_at_their_limits(server, declared, schema, value, expected):
    for actual in readings(server, declared, schema, value, {}, (Debezium, KafkaConnect, Avro)):
        check(actual, expected)


def test_a_string_column_keeps_the_spelling_of_a_bit_string():
    record = {"schema": struct(v=bits(16)), "payload": {"v": "NBI="}}
    assert read(Topic("t", value=KafkaConnect("v string")), record) == "NBI="


@pytest.mark.parametrize(("infinity", "expected"), [("null", None), ("clamp", datetime.max.replace(tzinfo=UTC))])
def test_an_overflowed_end_of_time_follows_infinity(server, infinity, expected):
    assert set(readings(server, "timestamp", NANOS, -4852116231933722724, {"infinity": infinity})) == {expected}


@pytest.mark.parametrize(
    ("declared", "name", "value", "expected"),
    [
        ("timestamp", "Timestamp", DAY | CLOCK | {"specialValue": None, "precision": 6}, AT),
        ("timestamp(micros)", "ZonedTimestamp", DAY | CLOCK | {"offsetSeconds": -5400}, AT.replace(hour=2, minute=36)),
        ("timestamp strict", "Timestamp", DAY | CLOCK | {"nanos": 1}, Rejected("beyond microseconds")),
        ("timestamp", "Timestamp", DAY | CLOCK | {"hour": None}, Rejected("without a valid hour")),
        ("timestamp", "Timestamp", DAY | CLOCK | {"year": 12000}, YEARS),
        ("date", "Timestamp", DAY | CLOCK, Rejected("a timestamp according to")),
        ("date", "Date", DAY, date(2031, 3, 4)),
        ("date", "Date", DAY | {"day": 0}, Rejected("2031-03-00")),
        ("date", "Date", dict.fromkeys(DAY) | {"specialValue": "NEGATIVE_INFINITY"}, date.min),
        ("struct<year: int>", "Date", DAY, {"year": 2031}),
        ("time", "Time", CLOCK, "01:06:07.000008"),
        ("time", "Time", CLOCK | {"hour": 24}, Rejected("outside a day")),
        ("time", "ZonedTime", CLOCK | {"offsetSeconds": 7200}, "23:06:07.000008"),
    ],
)
def test_structured_times(server, declared, name, value, expected):
    fields = {field: STRING if field == "specialValue" else plain("int32") for field in value}
    schema = struct(**fields) | temporal(f"Structured{name}", "struct")
    for actual in readings(server, declared, schema, value, {"infinity": "clamp"}):
        check(actual, expected)
    check(read(Topic("t", value=KafkaConnect(f"v {declared}", infinity="clamp")), {"v": value}), expected)


@pytest.mark.parametrize(("mode", "value"), [("string", "NAN"), ("string", "NEGATIVE_INFINITY"), ("double", "NaN")])
def test_a_non_finite_decimal_names_a_type_that_holds_it(server, mode, value):
    for actual in readings(server, "decimal(10,2)", plain(mode), value, {"decimals": mode}):
        check(actual, Rejected("a double column"))
    assert set(map(type, readings(server, "double", plain(mode), value, {"decimals": mode}))) == {float}


@pytest.mark.parametrize(
    ("declared", "schema", "value", "expected"),
    [
        ("string from v.c", mapping(STRING), {TOAST: TOAST}, UNAVAILABLE),
        ("string from v.c", mapping(STRING), {"C": "red"}, None),
        ("string from v.c", mapping(STRING), None, None),
        ("array<decimal(38,2)>", array(decimal(2)), [unscaled(byte) for byte in TOAST.encode()], UNAVAILABLE),
        ("json", array(VARIABLE), [{"scale": 0, "value": unscaled(byte)} for byte in TOAST.encode()], UNAVAILABLE),
        ("array<decimal(38,2)>", array(decimal(2)), [unscaled(95)] * len(TOAST), [Decimal("0.95")] * len(TOAST)),
    ],
)
def test_placeholders_in_maps_and_decimal_arrays(server, declared, schema, value, expected):
    for actual in readings(server, declared, schema, value, {}):
        check(actual, expected)
    check(read(Topic("t", value=Debezium(f"v {declared}")), change({"v": value})), expected)


def test_a_rescaled_placeholder_is_recognized(server):
    value = [unscaled(100 * byte) for byte in TOAST.encode()]
    for actual in readings(server, "array<decimal(38,2)>", array(decimal(2)), value, {}):
        check(actual, UNAVAILABLE)


@pytest.mark.parametrize("declared", ["string from v.name", "struct<name: string>"])
def test_a_nested_field_in_another_case_is_rejected(server, declared):
    for actual in readings(server, declared, struct(NAME=STRING), {"NAME": "a"}, {}):
        check(actual, Rejected('found the field "NAME", wanted "name"'))


@pytest.mark.parametrize("has_schema", [True, False])
def test_a_column_in_another_case_does_not_overwrite_with_null(has_schema):
    def event(op, key, **row):
        schema = change_schema(struct(**dict.fromkeys(row, STRING))) if has_schema else None
        return Record({"schema": schema, "payload": change(row, op)}, {"id": key})

    def load(columns):
        source = Topic("t", key=KafkaConnect("id int"), value=Debezium(columns))
        return run(Pipeline(name="p", source=source, sinks=[Upsert("o", key="id int", columns="name string")]), events)

    events = [event("c", 1, name="a"), event("u", 1, NAME="b"), event("c", 2, other="c"), event("d", 2, NAME="")]
    result = load("name string")
    assert result["o"] == [{"id": 1, "name": "a"}] and list(result.dead_letters) == [1]
    assert 'found the field "NAME", wanted "name"' in result.dead_letters[1]
    assert load("name string from NAME")["o"] == [{"id": 1, "name": "b"}]
    assert not load("name string, upper string from NAME").dead_letters


@pytest.mark.parametrize("name", [1, None])
def test_a_schema_whose_field_name_is_no_string_stops_nothing(name):
    odd = {"type": "struct", "fields": [{"field": name, "type": "int32"}, {"field": "b", "type": "int32"}]}
    columns = "v int, s struct<a: int>"
    source = Topic("t", key="id int", value=KafkaConnect(columns))
    spec = Pipeline(name="p", source=source, sinks=[Upsert("o", key="id int", columns=columns)])
    values = [{"schema": odd, "payload": {}}, {"schema": struct(s=odd), "payload": {"v": 1, "s": {}}}]
    result = run(spec, [Record(value, b"%d" % n) for n, value in enumerate(values)])
    assert result["o"] == [{"id": 0, "v": None, "s": None}, {"id": 1, "v": 1, "s": {"a": None}}]
