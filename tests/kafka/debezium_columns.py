"""Source columns for the real connector: {name: (source type, SQL literal, declared type, expected value)}."""

from datetime import UTC, date, datetime
from decimal import Decimal

AT = datetime(2024, 5, 1, 10, 0, 0, 123000, tzinfo=UTC)
UUID = "00000000-0000-0000-0000-000000000005"
LATEST, EARLIEST = (limit.replace(tzinfo=UTC) for limit in (datetime.max, datetime.min))
_COMMON = {
    "i2": ("smallint", "-32768", "smallint", -32768),
    "i4": ("integer", "2147483647", "int", 2147483647),
    "i8": ("bigint", "9007199254740993", "bigint", 9007199254740993),
    "f8": ("double precision", "0.1", "double", 0.1),
    "price": ("decimal(12,2)", "-12.47", "decimal(12,2)", Decimal("-12.47")),
    "whole": ("decimal(12,0)", "1250", "decimal(12,2)", Decimal(1250)),
    "counted": ("decimal(12,0)", "22", "bigint", 22),
    "flag": ("boolean", "true", "boolean", True),
    "one_bit": ("bit(1)", "b'1'", "boolean", True),
    "letters": ("char(2)", "'ab'", "string", "ab"),
    "name": ("varchar(20)", "'1250'", "string", "1250"),
    "note": ("text", "''", "string", ""),
    "born": ("date", "'1969-12-31'", "date", date(1969, 12, 31)),
    "t3": ("time(3)", "'10:15:00.5'", "time", "10:15:00.500000"),
    "t6": ("time(6)", "'10:15:00.5'", "time", "10:15:00.500000"),
    "doc": ("json not null", """'{"a": 1.50}'""", "json", {"a": Decimal("1.50")}),
}
POSTGRES = _COMMON | {
    "f4": ("real", "0.5", "float", 0.5),
    "endless": ("double precision", "'Infinity'", "double", float("inf")),
    "free": ("numeric", "1.23", "decimal(20,5)", Decimal("1.23")),
    "cash": ("money", "12.5", "decimal(19,2)", Decimal("12.50")),
    "ts3": ("timestamp(3)", "'2024-05-01 10:00:00.123'", "timestamp", AT),
    "ts6": ("timestamp", "'2024-05-01 10:00:00.123'", "timestamp", AT),
    "tz": ("timestamptz", "'2024-05-01 12:00:00.123+02'", "timestamp", AT),
    "ttz": ("timetz", "'12:15+02'", "time", "10:15:00.000000"),
    "span": ("interval", "'1 second'", "bigint", 1_000_000),
    "raw": ("bytea", r"'\xfbff0102'", "binary", b"\xfb\xff\1\2"),
    "u": ("uuid not null", f"'{UUID}'", "uuid", UUID),
    "jb": ("jsonb not null", "'[1]'", "json", [1]),
    "address": ("inet", "'127.0.0.1'", "string", "127.0.0.1"),
    "bounds": ("int4range", "'[1,3)'", "string", "[1,3)"),
    "spot": ("point", "'(1,2)'", "struct<x: double, y: double>", {"x": 1, "y": 2}),
    "tags": ("text[]", "'{x,NULL}'", "array<string>", ["x", None]),
    "prices": ("numeric(10,2)[]", "'{12.50,0.99}'", "array<decimal(10,2)>", [Decimal("12.50"), Decimal("0.99")]),
    "days": ("date[]", "'{2024-05-01}'", "array<date>", [date(2024, 5, 1)]),
    "docs": ("jsonb[]", "array['[1]'::jsonb]", "array<json>", [[1]]),
}
INFINITE = {
    "last_ts": ("timestamp", "'infinity'", "timestamp", LATEST),
    "first_ts": ("timestamp(3)", "'-infinity'", "timestamp", EARLIEST),
    "last_tz": ("timestamptz", "'infinity'", "timestamp", LATEST),
    "last_day": ("date", "'infinity'", "date", date.max),
    "first_day": ("date", "'-infinity'", "date", date.min),
}
MARIADB = _COMMON | {
    "i1": ("tinyint", "-128", "smallint", -128),
    "u4": ("int unsigned", "4294967295", "bigint", 4294967295),
    "f4": ("float", "0.5", "float", 0.5),
    "ts3": ("datetime(3)", "'2024-05-01 10:00:00.123'", "timestamp", AT),
    "ts6": ("datetime(6)", "'2024-05-01 10:00:00.123'", "timestamp", AT),
    "tz": ("timestamp(6) null", "from_unixtime(1714557600.123)", "timestamp", AT),
    "y": ("year", "2024", "int", 2024),
    "raw": ("varbinary(9)", "x'fbff0102'", "binary", b"\xfb\xff\1\2"),
    "large": ("blob", "x'cafe0102'", "binary", b"\xca\xfe\1\2"),
    "choice": ("enum('a','b')", "'b'", "string", "b"),
    "choices": ("set('a','b')", "'a,b'", "string", "a,b"),
}
