"""Columns for the fields of parsed JSON records."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any

from ratchet.formats.connect.columns import Record
from ratchet.formats.connect.inference import column_type
from ratchet.formats.connect.schema import UNKNOWN, Schema
from ratchet.formats.registry.inference import Path, column_names
from ratchet.spec import types
from ratchet.spec.columns import DEEPEST, Column, FieldPath
from ratchet.values import moments

_PRECISION = 38
_MIN_SCALE = 9
"""Later records may have more decimal places than the sample, and a column cannot be widened."""
_MAX_AMOUNT_SCALE = 18
"""A number with more decimal places is probably a printed double."""


def field_types(records: Sequence[Record], *, flatten: bool = False) -> dict[Path, types.Type]:
    """Infer each field's type from its schema, or else from its values. `flatten` descends into objects."""
    values: dict[Path, list[Any]] = {}
    schemas: dict[Path, Schema] = {}
    for record in records:
        for path, value, schema in _fields(record.payload, record.schema, DEEPEST if flatten else 0):
            values.setdefault(path, []).extend([] if value is None else [value])
            if schema is not UNKNOWN:
                schemas[path] = schema
    return {path: column_type(schemas[path]) if path in schemas else _value_type(values[path]) for path in values}


def columns_of(fields: dict[Path, types.Type], beside: Sequence[Column] = ()) -> list[Column]:
    """Name the fields. A field that a column in `beside` reads gets that column's name."""
    names = {column.source.names: column.name for column in beside if isinstance(column.source, FieldPath)}
    names |= column_names([path for path in fields if path not in names], [column.name for column in beside])
    return [
        Column(names[path], kind, origin=None if path == (names[path],) else FieldPath(path))
        for path, kind in fields.items()
    ]


def decimal_type(numbers: Sequence[Decimal], min_scale: int) -> types.Decimal | None:
    """Return a decimal type that holds all numbers, with at least `min_scale` if there is room."""
    room = _PRECISION - max([0, *(number.adjusted() + 1 for number in numbers if number)])
    scale = max(map(_scale, numbers), default=0)
    return types.Decimal(_PRECISION, max(scale, min(min_scale, room))) if scale <= room else None


def _fields(payload: Any, schema: Schema, depth: int) -> Iterator[tuple[Path, Any, Schema]]:
    for name in {**payload, **schema.fields}:
        value, inner = payload.get(name), schema.at([name])
        if depth and value and isinstance(payload[name], dict) and not inner.logical:
            yield from (((name, *path), leaf, kind) for path, leaf, kind in _fields(value, inner, depth - 1))
        else:
            yield (name,), value, inner


def _value_type(values: list[Any]) -> types.Type:
    kinds = {value.__class__ for value in values}
    if kinds == {bool}:
        return types.BOOLEAN
    if kinds == {int}:
        if all(value in types.BIGINT for value in values):
            return types.BIGINT
        if all(abs(value) < 2**64 for value in values):
            return types.Decimal(20, 0)
        return decimal_type([*map(Decimal, values)], 0) or types.STRING
    if kinds and kinds <= {int, Decimal}:
        return _fraction_type([*map(Decimal, values)])
    if kinds == {str} and all(map(_is_timestamp, values)):
        return types.TIMESTAMP
    return types.JSON if kinds & {dict, list} else types.STRING


def _fraction_type(numbers: list[Decimal]) -> types.Type:
    written = max(-int(number.as_tuple().exponent) for number in numbers)
    exact = decimal_type(numbers, min(max(written, _MIN_SCALE), _MAX_AMOUNT_SCALE))
    is_amount = exact is not None and exact.scale <= _MAX_AMOUNT_SCALE
    if not is_amount and all(Decimal(repr(float(number))) == number for number in numbers):
        return types.DOUBLE
    return exact or types.STRING


def _scale(number: Decimal) -> int:
    """Count the decimal places without trailing zeros. `normalize` would round long numbers."""
    _, digits, exponent = number.as_tuple()
    zeros = len(digits) - len(bytes(digits).rstrip(b"\0"))
    return max(0, -int(exponent) - zeros) if number else 0


def _is_timestamp(text: str) -> bool:
    """Return whether the decoders read the text as a timestamp, and it names its time zone."""
    with suppress(ValueError, OverflowError):
        moments.moment(text)
        return any(sign in text.upper()[len("2000-01-01") :] for sign in "Z+-")
    return False
