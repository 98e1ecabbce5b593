"""Generation of msgspec struct types from declared columns."""

# pyarrow generates its compute functions at import time.
# pyright: reportAttributeAccessIssue=false

from __future__ import annotations

import re
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, Literal

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from msgspec import Raw

from ratchet.formats.cells import NULL, members_of
from ratchet.formats.columnar.arrays import ABSENT, Vector, convert_each, raw_bytes, vector, wire_type
from ratchet.formats.json.wide import KeyFilter
from ratchet.spec.columns import Column, FieldPath
from ratchet.values.unfit import Unfit, excerpt

ParseMode = Literal["exact", "lenient", "raw"]
"""Parse fields as their declared types, as more permissive types, or as raw bytes."""
RowsOf = Literal["object", "array"]

_UNSUPPORTED_NAME = re.compile(r'[\\"\x00-\x1f]')
_MARK = str(secrets.randbits(62)).encode()
_SEPARATOR = b"," + _MARK + b","
"""Separates joined values. It is unpredictable, so no value can forge a boundary."""


@dataclass
class _Node:
    """An object key, with the columns that read it and its nested keys."""

    attribute: str
    columns: list[int] = field(default_factory=list[int])
    below: dict[str, _Node] = field(default_factory=dict[str, "_Node"])

    @property
    def shared(self) -> bool:
        return len(self.columns) + bool(self.below) > 1


@dataclass(frozen=True)
class ColumnLocation:
    """The location of a column in a parsed struct: an attribute path, then any keys inside the raw JSON there."""

    column: Column
    attributes: tuple[str, ...]
    rest: tuple[str, ...]
    is_raw: bool


class StructParser:
    """Parses values in one mode and extracts their columns."""

    def __init__(self, columns: tuple[Column, ...], rows: RowsOf, mode: ParseMode):
        self._mode: ParseMode = mode
        self._columns = columns
        self._locations: dict[int, ColumnLocation] = {}
        self._rows: RowsOf = rows
        # msgspec does not support such field names, so these specs decode values individually.
        self.usable = not any(_UNSUPPORTED_NAME.search(name) for column in columns for name in path_of(column))
        kind: Any = self._struct(_tree(columns), (), ())
        whole: Any = list[kind] if rows == "array" else kind
        keys = KeyFilter(map(path_of, columns))
        self._many, self._one = _decoder(list[whole | int], keys), _decoder(whole, keys)

    def read(self, buffer: bytes, count: int) -> list[list[Any]] | list[Any] | None:
        """Parse `count` values from `join_values` in one call. Returns None if any of them fails."""
        # A truncated value or trailing text cannot merge with a neighbor unnoticed, because a marker would be missing
        # or misplaced.
        if not self.usable and count:
            return None
        try:
            parsed = self._many(b"".join((b"[", buffer, b",", _MARK, b"]")))
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            return None
        objects, marks = parsed[::2], parsed[1::2]
        # Markers are integers, so a value that is a bare integer parses too and must be rejected.
        is_whole = len(parsed) == 2 * count and marks == [int(_MARK)] * count and int not in map(type, objects)
        return objects if is_whole else None

    def read_one(self, value: bytes) -> Any:
        """Parse one value, or return None on failure."""
        if not self.usable:
            return None
        try:
            return self._one(value)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            return None

    def vectors(self, objects: list[Any], escapes: bool) -> list[Vector]:
        """Extract the columns. `escapes` means that strings may contain U+0000."""
        return [self._vector(self._locations[i], objects, escapes) for i in range(len(self._columns))]

    def has(self, number: int, objects: list[Any]) -> bool:
        """Return whether any object has the column's field. Requires raw mode."""
        location = self._locations[number]
        cells = _cells(location, objects)
        if not location.rest:
            return any(cell is not ABSENT for cell in cells)
        return any(raw is not None and raw_field(raw, location.rest) is not None for raw in raw_bytes(cells))

    def _vector(self, location: ColumnLocation, objects: list[Any], escapes: bool) -> Vector:
        kind, cells = location.column.type, _cells(location, objects)
        if location.rest or (location.is_raw and self._is_shared(location)):
            rest = location.rest

            def read(reader: Any, raw: bytes) -> Any:
                parsed = raw_field(raw, rest)
                return None if parsed is None else reader.of_json(kind, parsed)

            return convert_each(kind, raw_bytes(cells), read)
        return vector(kind, cells, self._mode == "lenient", escapes)

    def _is_shared(self, location: ColumnLocation) -> bool:
        return wire_type(location.column.type, self._mode == "lenient") is not Raw

    def _struct(self, level: dict[str, _Node], attributes: tuple[str, ...], names: tuple[str, ...]) -> Any:
        fields: list[tuple[str, Any, Any]] = []
        for name, node in level.items():
            path, inner = (*attributes, node.attribute), (*names, name)
            if node.below and not node.shared:
                fields.append((node.attribute, self._struct(node.below, path, inner) | None, None))
                continue
            for number in _subtree_columns(node):
                column = self._columns[number]
                rest = path_of(column)[len(inner) :]
                kind = Raw if node.shared or self._mode == "raw" else wire_type(column.type, self._mode == "lenient")
                self._locations[number] = ColumnLocation(column, path, rest, kind is Raw)
                if number == _subtree_columns(node)[0]:
                    fields.append((node.attribute, kind, ABSENT if kind is Raw else None))
        rename = {node.attribute: name for name, node in level.items()} if self.usable else None
        return msgspec.defstruct("Object", fields, rename=rename, gc=False)


def path_of(column: Column) -> tuple[str, ...]:
    """Return the path of a column's field."""
    assert isinstance(column.source, FieldPath), f"{column} is not a field of the message"
    return column.source.names


def raw_field(raw: bytes, names: tuple[str, ...]) -> bytes | None:
    """Return the raw JSON at a path, or None if a key is missing or a parent is null."""
    for depth, name in enumerate(names):
        if raw == NULL:
            return None
        if raw[0] != 0x7B:
            raise Unfit(excerpt(raw), f"an object with {'.'.join(names[depth:])}")
        parsed = members_of(raw).get(name)
        if parsed is None:
            return None
        raw = bytes(parsed)
    return raw


def join_values(values: pa.BinaryArray) -> bytes:
    """Join the values with a separator that contains no bracket, quote or escape."""
    whole = pa.ListArray.from_arrays(pa.array([0, len(values)], pa.int32()), values)
    return pc.binary_join(whole, _SEPARATOR)[0].as_py()


def _decoder(kind: Any, keys: KeyFilter) -> Callable[[bytes], Any]:
    decode = msgspec.json.Decoder(kind).decode
    return (lambda text: decode(keys(text))) if keys.is_needed else decode


def _tree(columns: tuple[Column, ...]) -> dict[str, _Node]:
    root: dict[str, _Node] = {}
    for number, column in enumerate(columns):
        level, node = root, None
        for name in path_of(column):
            node = level.setdefault(name, _Node(f"f{len(level)}"))
            level = node.below
        assert node is not None
        node.columns.append(number)
    return root


def _subtree_columns(node: _Node) -> list[int]:
    return [*node.columns, *(number for inner in node.below.values() for number in _subtree_columns(inner))]


def _cells(location: ColumnLocation, objects: list[Any]) -> list[Any]:
    first, *others = location.attributes
    cells = list(map(attrgetter(first), objects))
    missing = ABSENT if location.is_raw else None
    for attribute in others:
        get = attrgetter(attribute)
        cells = [missing if cell is None or cell is ABSENT else get(cell) for cell in cells]
    return cells
