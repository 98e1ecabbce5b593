"""Converts the values of a widened column back to the type with which they were hashed.

A plain cast would round away a modification, or raise an error where `verify` must report a fault.
"""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from sqlalchemy import ColumnElement, func

from ratchet.sinks.types import sql_type
from ratchet.spec.types import Array, Decimal, Floating, Integer, Type, is_document


def fits(kind: Type, value: ColumnElement[Any]) -> ColumnElement[bool]:
    """Return whether a number or an array of numbers has an exact value in the type. A null never gives false."""
    number = sa.cast(value, sa.Numeric())
    match kind:
        case Integer(bits):
            in_range = number.between(_constant(-(2 ** (bits - 1))), _constant(2 ** (bits - 1) - 1))
            return in_range & (number == func.round(number))
        case Decimal(precision, scale):
            return (func.abs(number) < _constant(10 ** (precision - scale))) & (number == func.round(number, scale))
        case Floating(32):
            size = func.abs(sa.cast(value, sa.Double()))
            can_cast = size.between(_constant(1.4e-45), _constant(3.4028235e38))
            is_special = size.in_([_constant(text) for text in ("'0'", "'NaN'", "'Infinity'")])
            return sa.case((can_cast, sa.cast(value, sql_type(kind)) == value), else_=is_special)
        case Array(element):
            each = func.unnest(value).column_valued()
            return ~sa.select(each).where(~fits(element, each)).exists()
        case _:
            return sa.true()


def for_fingerprint(kind: Type, value: ColumnElement[Any]) -> ColumnElement[Any]:
    """Undo the widenings that would change a fingerprint. A value that does not fit gets an unrelated substitute."""
    stored, written = value.type, sql_type(kind)
    if isinstance(kind, Integer) and isinstance(stored, sa.Numeric):
        substitute = func.hash_numeric_extended(value, _constant(1))
    elif isinstance(stored, sa.ARRAY) and not is_document(kind) and repr(stored) != repr(written):
        # No sink writes an array with two dimensions.
        substitute = _constant("'{{NULL}}'")
    else:
        return value
    return sa.case((~fits(kind, value), substitute), else_=sa.cast(value, written))


def _constant(value: object) -> ColumnElement[Any]:
    return sa.literal_column(str(value))
