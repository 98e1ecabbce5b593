"""Encodes Arrow rows as JSON records, with the same bytes that PostgreSQL produces for `json_records`."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.destinations.kafka import byte_arrays as arrays
from ratchet.destinations.kafka.byte_arrays import ByteArray
from ratchet.destinations.kafka.json_records import POSITION_TEXTS, json_escape
from ratchet.destinations.kafka.serializers import Records
from ratchet.sinks.types import POSITION
from ratchet.spec import types
from ratchet.spec.columns import Column

Parts = list[ByteArray | bytes]
_PLAIN_DIGITS = {32: 6, 64: 15}
"""PostgreSQL writes a float with an exponent if it has more digits before the point."""
_ARROW_PLAIN_DIGITS = 10


def encode(rows: pa.RecordBatch, fields: Sequence[Column], key: Column | None, header_start: str) -> Records:
    """Encode normalized rows that have passed the topic's row checks. `header_start` precedes their position."""
    value: Parts = []
    for column in fields:
        value += [f'{"," if value else "{"}"{column.name}":'.encode(), *_json(column.type, rows[column.name])]
    header: Parts = [header_start.encode()]
    for text, column in zip(POSITION_TEXTS, POSITION, strict=True):
        header += [text.encode(), _cast(rows[column.name])]
    if key is None:
        keys = pa.nulls(rows.num_rows, pa.large_binary())
    else:
        keys = rows[key.name].cast(pa.large_binary()) if key.type == types.BINARY else _text(key.type, rows[key.name])
    return Records(arrays.concatenate(*value, b"}"), keys, arrays.concatenate(*header, b"}"))


def _json(kind: types.Type, values: pa.Array) -> Parts:
    parts: Parts
    match kind:
        case _ if values.null_count == len(values):
            return [pa.repeat(arrays.scalar(b"null"), len(values))]
        case types.Array(element) if not types.is_document(kind):
            offsets = np.append(0, np.cumsum(values.value_lengths().fill_null(0).to_numpy()))
            lists = pa.LargeListArray.from_arrays(offsets, arrays.concatenate(*_json(element, values.flatten())))
            parts = [b"[", pc.binary_join(lists, arrays.scalar(b",")), b"]"]
        case types.String():
            parts = [b'"', json_escape(_cast(values)), b'"']
        case types.Binary() | types.Date() | types.Time() | types.Uuid() | types.Timestamp(None):
            parts = [b'"', _text(kind, values), b'"']
        case _:
            parts = [_text(kind, values)]
    if not values.null_count:
        return parts
    return [pc.if_else(values.is_valid(), arrays.concatenate(*parts, b""), arrays.scalar(b"null"))]


def _text(kind: types.Type, values: pa.Array) -> ByteArray:
    """Return each value without quotes or escapes. Nulls stay null."""
    match kind:
        case types.Floating(bits):
            return _floats(values, bits)
        case types.Decimal():
            texts = _cast(values)
            return _replace(texts, pc.match_substring(texts, "E"), values, lambda value: format(value, "f"))
        case types.Timestamp(unit) if unit is not None:
            return _epoch_numbers(values.cast(pa.int64()), unit)
        case types.Timestamp():
            texts = pc.binary_replace_slice(_cast(values.cast(pa.timestamp("us"))), 10, 11, "T")
            return pc.binary_replace_slice(texts, 26, 26, "Z")
        case types.Time():
            return _trim_fraction(values)
        case types.Binary():
            return arrays.from_list([None if value is None else b64encode(value) for value in values.to_pylist()])
        case _:
            return _cast(values)


def _cast(values: pa.Array) -> ByteArray:
    return values.cast(pa.large_string()).cast(pa.large_binary())


def _trim_fraction(texts: pa.Array) -> ByteArray:
    return _cast(pc.ascii_rtrim(pc.ascii_rtrim(texts, "0"), "."))


def _replace(texts: ByteArray, mask: pa.Array, values: pa.Array, render: Callable[[Any], str]) -> ByteArray:
    """Render the selected values one at a time."""
    if not mask.true_count:
        return texts
    return pc.replace_with_mask(texts, mask, arrays.from_list([*map(render, values.filter(mask).to_pylist())]))


def _epoch_numbers(micros: pa.Array, unit: types.Unit) -> ByteArray:
    if unit == "micros":
        return _cast(micros)
    exact = micros.cast(pa.decimal128(19, 0))
    if unit == "nanos":
        return _cast(pc.multiply(exact, pa.scalar(Decimal(1000))))
    return _trim_fraction(exact.view(pa.decimal128(19, 6 if unit == "seconds" else 3)).cast(pa.string()))


def _floats(values: pa.Array, bits: int) -> ByteArray:
    numbers = values.fill_null(0).to_numpy()
    sizes = np.abs(numbers)
    is_plain = (sizes >= 1e-4) & (sizes < 10.0 ** min(_PLAIN_DIGITS[bits], _ARROW_PLAIN_DIGITS))
    is_plain |= (numbers == 0) & ~np.signbit(numbers)
    return _replace(_cast(values), pa.array(~is_plain), values, lambda value: _float_text(value, bits))


def _float_text(value: float, bits: int) -> str:
    """Format a float that Arrow spells differently: negative zero, or a very small or large one."""
    if value == 0:
        return "-0.0"
    size = np.float32(abs(value)) if bits == 32 else np.float64(abs(value))
    if size >= 2.0 ** (24 if bits == 32 else 53):
        text = _shortest_inside(size)
    else:
        text = np.format_float_scientific(size, trim="-")
    if -4 <= int(text.partition("e")[2]) < _PLAIN_DIGITS[bits]:
        text = format(Decimal(text), "f")
    return f"-{text}" if value < 0 else text


def _shortest_inside(size: np.floating[Any]) -> str:
    """Return the shortest text of a large float. Unlike NumPy, PostgreSQL excludes the midpoints between floats."""
    exact = int(size)
    below = exact - int(np.nextafter(size, size * 0))
    above = below if exact & (exact - 1) else 2 * below
    lowest, highest = exact - (below - 1) // 2, exact + (above - 1) // 2
    places = len(str(above))
    while highest - highest % 10**places < lowest:
        places -= 1
    nearest = round(exact, -places)
    digits = str(nearest if nearest >= lowest else nearest + 10**places)
    return f"{digits[0]}.{digits[1:]}".rstrip("0").rstrip(".") + f"e+{len(digits) - 1:02}"
