"""The number of bytes that values take in a Kafka record, computed without PostgreSQL, which renders them."""

from __future__ import annotations

import math
from base64 import b64decode
from collections.abc import Mapping, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Context, Decimal
from typing import Any

import msgspec
import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.checks.vectors import byte_lengths, list_sums
from ratchet.spec import types
from ratchet.spec.columns import Column
from ratchet.values.jsonb import parsed, written

Row = Mapping[str, Any]
"""Values by column, as `python_value` returns them."""
_EPOCH, _MICROSECOND = datetime(1970, 1, 1, tzinfo=UTC), timedelta(microseconds=1)
_EXACT = Context(prec=80)
_REGISTRY_FRAMING = 5


def size_bounds(values: pa.ChunkedArray) -> npt.NDArray[np.int64]:
    """Return, for all values at once, a size that neither JSON nor Avro exceeds."""
    if pa.types.is_list(values.type):
        return list_sums(values, size_bounds(pc.list_flatten(values)) + 1) + 8
    if values.type in (pa.string(), pa.binary()):
        # JSON writes a control character as \u0001.
        return 6 * byte_lengths(values) + 8
    return np.full(len(values), 41 if pa.types.is_decimal(values.type) else 29, np.int64)


def python_value(value: pa.Scalar) -> Any:
    """Return dates and timestamps as numbers, since Python's types cover fewer years, and other values as usual."""
    if value.is_valid and value.type == pa.list_(pa.date32()):
        return value.values.cast(pa.int32()).to_pylist()
    return value.value if pa.types.is_temporal(value.type) else value.as_py()


def varint_size(number: int) -> int:
    """Return the size of a zigzag varint, as Avro and Kafka write it."""
    return max(number, ~number).bit_length() // 7 + 1


def prefixed_size(length: int) -> int:
    """Return the size of that many bytes after their length."""
    return varint_size(length) + length


def json_size(columns: Sequence[Column], row: Row) -> int:
    return 1 + sum(len(f'"{column.name}":,') + _json(column.type, row[column.name]) for column in columns)


def avro_size(columns: Sequence[Column], row: Row) -> int:
    size = _REGISTRY_FRAMING
    for column in columns:
        kind, value = column.type, row[column.name]
        if value is not None and types.is_document(kind):
            kind, value = (types.STRING, value) if isinstance(kind, types.Json) else (kind, parsed(value))
        size += _avro_nullable(kind, value)
    return size


def text_size(kind: types.Type, value: Any) -> int:
    """Return the size of a value without quotes or escapes, as in a record's key."""
    match kind:
        case _ if value is None:
            return 0
        case types.Binary():
            return len(value)
        case types.Floating(bits):
            return _float_text(value, bits)
        case types.Decimal():
            return len(format(value, "f"))
        case types.Date():
            return len("2000-01-01")
        case types.Time():
            return len(value.rstrip("0").rstrip("."))
        case types.Timestamp(unit) if unit is not None:
            numerator, denominator = types.MICROS[unit]
            return len(format(_EXACT.divide(value * denominator, numerator), "f"))
        case types.Timestamp():
            return len("2000-01-01T00:00:00.000000Z")
        case _:
            return len(str(value).encode())


def _json(kind: types.Type, value: Any) -> int:
    match kind:
        case _ if value is None:
            return len("null")
        case types.Array(element) if not types.is_document(kind):
            return 1 + max(len(value), 1) + sum(_json(element, each) for each in value)
        case types.String():
            return len(msgspec.json.encode(value))
        case types.Binary():
            return 2 + (len(value) + 2) // 3 * 4
        case types.Date() | types.Time() | types.Uuid() | types.Timestamp(None):
            return 2 + text_size(kind, value)
        case _:
            return text_size(kind, value)


def _float_text(value: float, bits: int) -> int:
    """Return the length of PostgreSQL's text for a float."""
    if not math.isfinite(value):
        return len("-Infinity")
    if value == 0:
        return len("-0.0" if math.copysign(1, value) < 0 else "0")
    number, plain_digits, most_digits = (np.float32(value), 6, 9) if bits == 32 else (np.float64(value), 15, 17)
    text = np.format_float_scientific(number, trim="-")
    exponent = int(text.partition("e")[2])
    if -4 <= exponent < plain_digits:
        return len(np.format_float_positional(number, trim="-"))
    gap = abs(value - float(np.nextafter(number, number * 0)))
    if gap > 1 and abs(int(Decimal(text)) - int(value)) in (gap / 2, gap):
        # The text lies exactly between two floats, and PostgreSQL then writes more digits.
        return len(f"{value:.{most_digits - 1}e}")
    return len(text)


def _avro_nullable(kind: types.Type, value: Any) -> int:
    return 1 if value is None else 1 + _avro(kind, value)


def _avro(kind: types.Type, value: Any) -> int:
    """Return the size of a datum. Within a document, numbers, dates and binary values are strings."""
    match kind:
        case types.Boolean():
            return 1
        case types.Floating(bits):
            return bits // 8
        case types.Integer() | types.Date() | types.Time() | types.Timestamp():
            return varint_size(_parse_number(kind, value) if isinstance(value, str) else value)
        case types.Decimal(_, scale):
            return prefixed_size(int(Decimal(value).scaleb(scale, _EXACT)).bit_length() // 8 + 1)
        case types.Binary():
            return prefixed_size(len(b64decode(value) if isinstance(value, str) else value))
        case types.String() | types.Uuid() | types.Json():
            return prefixed_size(len((written(value) if isinstance(kind, types.Json) else value).encode()))
        case types.Array(element):
            return _avro_block([_avro_nullable(element, each) for each in value])
        case types.Map(inner):
            return _avro_block([_avro(types.STRING, key) + _avro_nullable(inner, each) for key, each in value.items()])
        case types.Struct(members):
            return sum(_avro_nullable(member.type, value.get(member.name)) for member in members)


def _avro_block(sizes: Sequence[int]) -> int:
    return varint_size(len(sizes)) + sum(sizes) + 1 if sizes else 1


def _parse_number(kind: types.Type, text: str) -> int:
    match kind:
        case types.Date():
            return (date.fromisoformat(text) - _EPOCH.date()).days
        case types.Time():
            return _parse_number(types.TIMESTAMP, f"1970-01-01T{text}")
        case types.Timestamp():
            moment = datetime.fromisoformat(text)
            return (moment.replace(tzinfo=moment.tzinfo or UTC) - _EPOCH) // _MICROSECOND
        case _:
            return int(text)
