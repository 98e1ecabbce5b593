"""Columns for the fields of parsed JSON records."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from ratchet.formats.connect.columns import Record
from ratchet.formats.connect.inference import column_type
from ratchet.formats.connect.schema import UNKNOWN, Schema
from ratchet.formats.registry.inference import Path, column_names
from ratchet.formats.value_types import value_type
from ratchet.operate.project.nested_types import nested_type
from ratchet.spec import types
from ratchet.spec.columns import DEEPEST, Column, FieldPath


def field_types(records: Sequence[Record], *, flatten: bool = False) -> dict[Path, types.Type]:
    """Infer each field's type from its schema, or else from its values. `flatten` descends into objects."""
    values: dict[Path, list[Any]] = {}
    schemas: dict[Path, Schema] = {}
    for record in records:
        for path, value, schema in _fields(record.payload, record.schema, DEEPEST if flatten else 0):
            values.setdefault(path, []).extend([] if value is None else [value])
            if schema is not UNKNOWN:
                schemas[path] = schema
    return {path: column_type(schemas[path]) if path in schemas else value_type(values[path]) for path in values}


def with_nested_types(
    fields: dict[Path, types.Type], records: Sequence[Record]
) -> tuple[dict[Path, types.Type], list[str]]:
    """Replace `json` with structs and arrays in top-level fields without a schema. Also return notes on the rest."""
    result, notes = dict(fields), list[str]()
    for path, kind in fields.items():
        if kind == types.JSON and all(record.schema.at(path) is UNKNOWN for record in records):
            result[path], reasons = nested_type(path, [record.payload.get(path[0]) for record in records])
            notes += reasons
    return result, notes


def columns_of(
    fields: dict[Path, types.Type], beside: Sequence[Column] = (), taken: Sequence[str] = ()
) -> list[Column]:
    """Name the fields. A field that a column in `beside` reads gets that column's name, and no other a `taken` one."""
    names = {column.source.names: column.name for column in beside if isinstance(column.source, FieldPath)}
    names |= column_names([path for path in fields if path not in names], taken)
    return [
        Column(names[path], kind, origin=None if path == (names[path],) else FieldPath(path))
        for path, kind in fields.items()
    ]


def _fields(payload: Any, schema: Schema, depth: int) -> Iterator[tuple[Path, Any, Schema]]:
    for name in {**payload, **schema.fields}:
        value, inner = payload.get(name), schema.at([name])
        if depth and value and isinstance(payload[name], dict) and not inner.logical:
            yield from (((name, *path), leaf, kind) for path, leaf, kind in _fields(value, inner, depth - 1))
        else:
            yield (name,), value, inner
