"""Checks that declared columns survive a round trip through Kafka records and text files."""

from __future__ import annotations

from dataclasses import replace

from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Map, Struct, Timestamp, Type, as_stored, is_scalar


def unfit_for_json(kind: Type) -> str | None:
    """Return a one-line reason why the type cannot be written and read back, or None."""
    match kind:
        case Array(inner) | Map(inner):
            within = [inner]
        case Struct(members):
            within = [member.type for member in members]
        case _:
            return None
    for each in within:
        if isinstance(each, Timestamp) and each.unit is not None:
            return f"nested timestamps are written as text, but {each} is read from a number; declare it as timestamp"
    return next(filter(None, map(unfit_for_json, within)), None)


def unfit_for_key(column: Column) -> str | None:
    """Return a one-line reason why the column cannot be the record key, or None."""
    return (
        None
        if is_scalar(column.type)
        else f"type {column.type} has no canonical text form; use a scalar column as the key"
    )


def as_rendered(column: Column) -> Column:
    """Return the declaration that reads a nested column's JSON back: any part may be null, and timestamps are text."""
    return replace(column, type=_rendered_type(column.type), nullable=True)


def _rendered_type(kind: Type) -> Type:
    match kind:
        case Array(element):
            return Array(_rendered_type(element))
        case Map(value):
            return Map(_rendered_type(value))
        case Struct(members):
            return Struct(tuple(replace(member, type=_rendered_type(member.type), nullable=True) for member in members))
        case _:
            return as_stored(kind)
