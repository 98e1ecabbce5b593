"""Column types inferred from parsed values."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from ratchet.spec import types
from ratchet.values import moments

UNREADABLE = object()
"""Stands for the value of a field that the schema lacks."""
_EXACT: dict[type, types.Type] = {
    bool: types.BOOLEAN,
    float: types.DOUBLE,
    bytes: types.BINARY,
    datetime: types.TIMESTAMP,
    date: types.DATE,
    time: types.TIME,
    UUID: types.UUID,
}
_PRECISION = 38
_MIN_SCALE = 9
"""Later records may have more decimal places than the sample."""
_MAX_AMOUNT_SCALE = 18
"""A number with more decimal places is probably a printed double."""


def decimal_type(numbers: Sequence[Decimal], min_scale: int) -> types.Decimal | None:
    """Return a decimal type that holds all numbers, with at least `min_scale` if there is room."""
    room = _PRECISION - max([0, *(number.adjusted() + 1 for number in numbers if number)])
    scale = max(map(_scale, numbers), default=0)
    return types.Decimal(_PRECISION, max(scale, min(min_scale, room))) if scale <= room else None


def value_type(values: list[Any]) -> types.Type:
    """Return a type that holds all values, none of which is null. A decoder may give the type in place of a value."""
    if values and isinstance(values[-1], types.Type):
        return values[-1]
    kinds = {value.__class__ for value in values}
    for base, kind in _EXACT.items():
        if kinds and all(issubclass(each, base) for each in kinds):
            return kind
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
    return types.STRING if kinds <= {str, bool, int, Decimal} else types.JSON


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
    return moments.is_moment(text) and not moments.lacks_zone(text)
