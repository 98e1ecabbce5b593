"""Conversion of Google's and Confluent's well-known message types."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import date
from decimal import Decimal as Exact
from typing import TYPE_CHECKING, Any

from ratchet.formats.binary import decimal_of
from ratchet.formats.nanoseconds import NanoDatetime
from ratchet.formats.protobuf.routes import entry_of
from ratchet.formats.protobuf.types import (
    BINARY,
    BOOL,
    DOUBLE,
    ENUM,
    FLOAT,
    INT32,
    INT64,
    STRING,
    UINT32,
    UINT64,
)

if TYPE_CHECKING:
    from google.protobuf.descriptor import Descriptor, FieldDescriptor

_LONGEST_SECONDS = 315_576_000_000
"""A Duration is up to 10,000 years."""
_SECOND = 1_000_000_000
_MAX_SCALE, _MAX_BYTES = 1_000, 128
"""Limits on a decimal's scale and encoded size."""
_G, _T = "google.protobuf.", "google.type."
_WRAPPERS = {
    f"{_G}{name}Value": kind
    for name, kind in {
        "Double": DOUBLE,
        "Float": FLOAT,
        "Int64": INT64,
        "UInt64": UINT64,
        "Int32": INT32,
        "UInt32": UINT32,
        "Bool": BOOL,
        "String": STRING,
        "Bytes": BINARY,
    }.items()
}
_SHAPES: dict[str, dict[str, int | str]] = {
    **{name: {"value": kind} for name, kind in _WRAPPERS.items()},
    f"{_G}Timestamp": {"seconds": INT64, "nanos": INT32},
    f"{_G}Duration": {"seconds": INT64, "nanos": INT32},
    f"{_G}Struct": {"fields": f"map {_G}Struct.FieldsEntry"},
    f"{_G}Struct.FieldsEntry": {"key": STRING, "value": f"{_G}Value"},
    f"{_G}Value": {
        "null_value": f"kind {ENUM}",
        "number_value": f"kind {DOUBLE}",
        "string_value": f"kind {STRING}",
        "bool_value": f"kind {BOOL}",
        "struct_value": f"kind {_G}Struct",
        "list_value": f"kind {_G}ListValue",
    },
    f"{_G}ListValue": {"values": f"repeated {_G}Value"},
    f"{_T}Date": {"year": INT32, "month": INT32, "day": INT32},
    f"{_T}TimeOfDay": {"hours": INT32, "minutes": INT32, "seconds": INT32, "nanos": INT32},
    f"{_T}Decimal": {"value": STRING},
    "confluent.type.Decimal": {"value": BINARY, "precision": UINT32, "scale": INT32},
}
"""The expected type of each field, prefixed with `repeated`, `map` or the name of its oneof."""


@dataclass(frozen=True)
class InvalidValue:
    """A placeholder for an invalid field value. It fits no column type."""

    description: str

    def __str__(self) -> str:
        return self.description


def is_well_known(message: Descriptor) -> bool:
    """Return whether a type and its nested types match a well-known type in both name and structure."""
    pending, seen = [message], {message.full_name}
    while pending:
        at = pending.pop()
        known = {field.name: field for field in at.fields}
        for name, expected in _SHAPES.get(at.full_name, {"": ""}).items():
            if name not in known or _shape(known[name]) != str(expected):
                return False
            inner = known[name].message_type
            if inner is not None and inner.full_name not in seen:
                seen.add(inner.full_name)
                pending.append(inner)
    return True


def is_timestamp(message: Descriptor) -> bool:
    return message.full_name == f"{_G}Timestamp" and is_well_known(message)


def is_wrapper(message: Descriptor) -> bool:
    """Return whether the type is one of Google's nullable wrappers, such as Int64Value."""
    return message.full_name in _WRAPPERS and is_well_known(message)


def _shape(field: FieldDescriptor) -> str:
    kind = str(field.type) if field.message_type is None else field.message_type.full_name
    if field.is_repeated:
        return f"{'repeated' if entry_of(field) is None else 'map'} {kind}"
    return kind if field.containing_oneof is None else f"{field.containing_oneof.name} {kind}"


def _timestamp(message: Any) -> Any:
    try:
        return NanoDatetime.of(message.seconds, message.nanos)
    except (ValueError, OverflowError):
        return InvalidValue(f"{message.seconds} s and {message.nanos} ns, which is no moment of the years 1 to 9999")


def _duration(message: Any) -> Any:
    seconds, nanos = message.seconds, message.nanos
    if abs(seconds) > _LONGEST_SECONDS or abs(nanos) >= _SECOND or seconds * nanos < 0:
        return InvalidValue(f"{seconds} s and {nanos} ns, which is no duration")
    return Exact(seconds * _SECOND + nanos).scaleb(-9).normalize() if nanos else Exact(seconds)


def _struct(message: Any) -> Any:
    return {name: _value(each) for name, each in sorted(message.fields.items())}


def _value(message: Any) -> Any:
    match message.WhichOneof("kind"):
        case "null_value":
            return None
        case "number_value":
            number = message.number_value
            # JSON's 5 arrives as 5.0. Above 2**53 a double no longer identifies one integer.
            return int(number) if number.is_integer() and abs(number) <= 2**53 else number
        case "string_value":
            return message.string_value
        case "bool_value":
            return message.bool_value
        case "struct_value":
            return _struct(message.struct_value)
        case "list_value":
            return _list(message.list_value)
        case _:
            return InvalidValue("a Value without one")


def _list(message: Any) -> Any:
    return [_value(each) for each in message.values]


def _date(message: Any) -> Any:
    try:
        return date(message.year, message.month, message.day)
    except (ValueError, OverflowError):
        return InvalidValue(f"year {message.year}, month {message.month}, day {message.day}, which is no date")


def _time(message: Any) -> Any:
    parts = (message.hours, message.minutes, message.seconds, message.nanos)
    if all(0 <= part < most for part, most in zip(parts, (24, 60, 60, _SECOND), strict=True)):
        return "{:02}:{:02}:{:02}.{:09}".format(*parts).rstrip("0").rstrip(".")
    return InvalidValue("{} h, {} min, {} s and {} ns, which is no time of a day".format(*parts))


def _unwrap(message: Any) -> Any:
    return message.value


def _decimal(message: Any) -> Any:
    if abs(message.scale) > _MAX_SCALE or len(message.value) > _MAX_BYTES:
        return InvalidValue(f"a decimal of {len(message.value)} bytes and scale {message.scale}")
    return decimal_of(message.value, message.scale)


CONVERTERS: dict[str, Callable[[Any], Any]] = {
    **dict.fromkeys(_WRAPPERS, _unwrap),
    f"{_G}Timestamp": _timestamp,
    f"{_G}Duration": _duration,
    f"{_G}Struct": _struct,
    f"{_G}Value": _value,
    f"{_G}ListValue": _list,
    f"{_T}Date": _date,
    f"{_T}TimeOfDay": _time,
    f"{_T}Decimal": _unwrap,
    "confluent.type.Decimal": _decimal,
}
"""Converters by full type name."""
