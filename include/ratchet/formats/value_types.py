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
_CENTS_SCALE, _AMOUNT_SCALE, _RATE_SCALE = 4, 6, 9
"""Numbers with up to 4 decimal places get 6 and others at least 9, because later records may have more."""
_AMOUNT_PRECISION, _RATE_PRECISION, _SPARE_DIGITS = 18, 17, 3
"""Spark rounds a product of more than 38 digits to as few as 6 places, and counts 21 digits for a bigint factor."""
_DOUBLE_DIGITS, _MAX_SCALE = 16, 18
"""A number with so many significant digits, or with more decimal places, is probably a printed double."""


def decimal_type(numbers: Sequence[Decimal], min_scale: int) -> types.Decimal | None:
    """Return a decimal type that holds all numbers, with at least `min_scale` if there is room."""
    room = _PRECISION - _whole_digits(numbers)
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
    """Return double for printed doubles, and otherwise a decimal with room for larger values and for products."""
    exact = decimal_type(numbers, 0)
    is_long = any(
        _scale(each) > _CENTS_SCALE and each.adjusted() + 1 + _scale(each) >= _DOUBLE_DIGITS for each in numbers
    )
    if (is_long or exact is None or exact.scale > _MAX_SCALE) and all(map(_is_printed_double, numbers)):
        return types.DOUBLE
    if exact is None:
        return types.STRING
    written = min(max(-int(number.as_tuple().exponent) for number in numbers), _MAX_SCALE)
    scale, precision = (_AMOUNT_SCALE, _AMOUNT_PRECISION) if written <= _CENTS_SCALE else (_RATE_SCALE, _RATE_PRECISION)
    digits = _whole_digits(numbers)
    scale = max(exact.scale, min(max(written, scale), _PRECISION - digits))
    return types.Decimal(min(max(precision, digits + _SPARE_DIGITS + scale), _PRECISION), scale)


def _is_printed_double(number: Decimal) -> bool:
    """Return whether the number is a double in its shortest form, or as C's `%.17g` prints it."""
    return number in (Decimal(repr(float(number))), Decimal(f"{float(number):.17g}"))


def _whole_digits(numbers: Sequence[Decimal]) -> int:
    return max([0, *(number.adjusted() + 1 for number in numbers if number)])


def _scale(number: Decimal) -> int:
    """Count the decimal places without trailing zeros. `normalize` would round long numbers."""
    _, digits, exponent = number.as_tuple()
    zeros = len(digits) - len(bytes(digits).rstrip(b"\0"))
    return max(0, -int(exponent) - zeros) if number else 0


def _is_timestamp(text: str) -> bool:
    """Return whether the decoders read the text as a timestamp, and it names its time zone."""
    return moments.is_moment(text) and not moments.lacks_zone(text)
