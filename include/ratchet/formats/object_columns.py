"""Vectorized conversion of parsed Python objects to columns, with `formats.objects` as the fallback."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import date, datetime
from decimal import Decimal as Exact
from functools import cache, partial
from itertools import chain, compress, repeat
from types import NoneType
from typing import Any, cast

import numpy as np
import pyarrow as pa

from ratchet.formats.alternatives import choose
from ratchet.formats.cells import Cell
from ratchet.formats.columnar import nested, text
from ratchet.formats.columnar.arrays import Rows, Vector, convert_each, epoch_timestamps, within_years
from ratchet.formats.columnar.fallback import ValueRows, fallback_indexes, merge_with_fallback
from ratchet.formats.columnar.local_times import to_instants
from ratchet.formats.json.paths import path_of, paths_of
from ratchet.formats.objects import Objects, shown
from ratchet.formats.port import Decoded, NoRow
from ratchet.spec.columns import Column
from ratchet.spec.types import (
    Array,
    Binary,
    Boolean,
    Date,
    Decimal,
    Floating,
    Integer,
    Json,
    Map,
    String,
    Struct,
    Time,
    Timestamp,
    Type,
    Uuid,
)
from ratchet.values.arrow import arrow_schema, arrow_type
from ratchet.values.unfit import Unfit

Witnesses = Callable[[Rows, int], list[int]]
"""Narrows valid values down to those that decide whether any has the field of a column."""

_NONE: Rows = np.empty(0, np.int64)
_SAMPLE_SIZE = 50
"""Number of records sampled for field names."""
_NAMES = 100
"""Maximum number of field names reported."""
_PLAIN_DEPTH = 50
_dump = json.JSONEncoder(ensure_ascii=False, allow_nan=False, check_circular=False).encode


def all_values(valid: Rows, column: int) -> list[int]:
    return valid.tolist()


class Absent:
    """A sentinel for a missing field."""


ABSENT = Absent()


class ObjectColumns:
    """Converts parsed values, each a dict of fields, to the declared columns."""

    def __init__(self, columns: tuple[Column, ...], wanted: str):
        """`wanted` describes a valid value in error messages, for example `one MessagePack map`."""
        self._columns = columns
        self._paths = [path_of(column) for column in columns]
        self._schema = arrow_schema(columns)
        self._wanted = wanted

    def decoded(self, given: Sequence[object]) -> Decoded:
        """Return a row for each dict and an error for anything else. A NoRow supplies its own message."""
        is_object = np.fromiter(map(isinstance, given, repeat(dict)), bool, len(given))
        parents, objects = (
            np.flatnonzero(is_object),
            cast("list[dict[str, Any]]", list(compress(given, is_object.tolist()))),
        )
        vectors = [self.vector(number, objects) for number in range(len(self._columns))]
        doubtful = set(np.flatnonzero(~is_object).tolist())
        return self.joined(len(given), vectors, parents, doubtful, lambda i: given[i])

    def joined(
        self,
        count: int,
        vectors: Sequence[Vector],
        parents: Rows,
        doubtful: set[int],
        value: Callable[[int], object],
        witnesses: Witnesses = all_values,
    ) -> Decoded:
        """Merge vectors with individually converted values. `value(index)` returns a parsed object or NoRow."""
        doubtful = doubtful | fallback_indexes(vectors, [c.nullable for c in self._columns], parents)
        found = merge_with_fallback(count, self._schema, vectors, parents, doubtful, lambda i: self._read(value(i)))
        return self.named(found, value, witnesses)

    def _read(self, value: object) -> ValueRows:
        """Convert one value. Raises NoRow if it is invalid."""
        if isinstance(value, NoRow):
            raise value
        if not isinstance(value, dict):
            raise NoRow(f"the value: found {shown(value)}, wanted {self._wanted}")
        objects = Objects()
        row = [
            self._cell(objects, column, path, cast("dict[str, Any]", value))
            for column, path in zip(self._columns, self._paths, strict=True)
        ]
        return ValueRows([row], objects.cut)

    def _cell(self, objects: Objects, column: Column, path: tuple[str, ...], value: dict[str, Any]) -> Cell:
        try:
            found = field_at(value, chosen_path(value, paths_of(column)) if column.earlier else path)
            cell = objects.cell(column.type, None if found is ABSENT else found)
        except Unfit as unfit:
            raise NoRow(unfit.said(f"column {column.name}")) from None
        if cell is None and not column.nullable:
            sent = "nothing" if found is ABSENT else "null"
            raise NoRow(f"column {column.name}: found {sent}, wanted {column.type} not null")
        return cell

    def vector(self, number: int, objects: list[dict[str, Any]]) -> Vector:
        """Convert one of the columns."""
        column, path = self._columns[number], self._paths[number]
        if len(path) == 1 and not column.earlier:
            return vector(column.type, list(map(dict.get, objects, repeat(path[0]))))
        paths = paths_of(column)
        cells: list[Any] = []
        declined: list[int] = []
        for row, value in enumerate(objects):
            try:
                found = field_at(value, chosen_path(value, paths) if column.earlier else path)
            except Unfit:
                declined.append(row)
                found = None
            cells.append(None if found is ABSENT else found)
        result = vector(column.type, cells)
        return Vector(result.array, np.union1d(result.declined, np.array(declined, np.int64)), result.cut)

    def named(self, decoded: Decoded, value: Callable[[int], object], witnesses: Witnesses = all_values) -> Decoded:
        """Return the result with `found` and `beside` filled in."""
        rows = decoded.columns
        if not rows.num_rows:
            return decoded
        parents = decoded.parents.to_numpy()

        @cache
        def good(i: int) -> dict[str, Any]:
            # On the vectorized path, objects are parsed only if a column is entirely null.
            return cast("dict[str, Any]", value(i))

        @cache
        def names_at(path: tuple[str, ...]) -> frozenset[str]:
            outer = [field_at(good(i), path) for i in parents[:_SAMPLE_SIZE].tolist()]
            names = {name: None for inner in outer if isinstance(inner, dict) for name in inner}
            return frozenset(list(map(str, names))[:_NAMES])

        beside: dict[str, frozenset[str]] = {}
        for number, (column, path) in enumerate(zip(self._columns, self._paths, strict=True)):
            paths = paths_of(column)
            if rows.column(number).null_count == rows.num_rows and all(
                field_at(good(i), each) is ABSENT for i in witnesses(parents, number) for each in paths
            ):
                beside[column.name] = names_at(path[:-1])
        found = frozenset(c.name for c in self._columns if c.name not in beside)
        return Decoded(decoded.columns, decoded.parents, decoded.errors, found, beside, decoded.cut)


def vector(kind: Type, cells: list[Any]) -> Vector:
    """Convert fields to a column, separately for each Python type. Arrow converts the usual ones."""
    types = set(map(type, cells)) - {NoneType}
    if not types:
        return nested.nulls(kind, len(cells))
    if len(types) == 1:
        return _vectorized(kind, types.pop(), cells) or convert_each(kind, cells, Objects(), Objects.cell)
    common = max(types, key=Counter(map(type, cells)).__getitem__)
    usual = _vectorized(kind, common, [cell if type(cell) is common else None for cell in cells])
    if usual is None:
        return convert_each(kind, cells, Objects(), Objects.cell)
    rows = [row for row, cell in enumerate(cells) if type(cell) is not common and cell is not None]
    indexes = np.full(len(cells), -1)
    indexes[rows] = np.arange(len(rows))
    return nested.coalesced([usual, nested.taken(vector(kind, [cells[row] for row in rows]), indexes, indexes >= 0)])


def _nested(kind: Array | Map | Struct, cells: list[Any]) -> Vector | None:
    """Convert lists or dicts by converting all their items together."""
    present, cells = np.array([cell is not None for cell in cells]), [cell or {} for cell in cells]
    if isinstance(kind, Struct):
        members = [vector(each.type, [cell.get(each.name) for cell in cells]) for each in kind.members]
        return nested.structs(kind, present, members)
    counts, items = np.fromiter(map(len, cells), np.int64), list(chain.from_iterable(cells))
    if isinstance(kind, Array):
        return nested.lists(kind, counts, present, vector(kind.element, items))
    keys = vector(String(), items)
    if keys.array.null_count:
        return None
    values = vector(kind.value, list(chain.from_iterable(map(dict.values, cells))))
    return nested.maps(kind, counts, present, keys, values)


def _vectorized(kind: Type, of: type, cells: list[Any]) -> Vector | None:
    """Convert fields of one Python type with Arrow, or return None if the result could differ from `Objects`."""
    try:
        match kind:
            case String() | Decimal() | Date() | Time() | Timestamp(None, _) | Uuid() if of is str:
                return text.vector(kind, pa.array(cells, pa.binary()))
            case Array() | Map() | Struct() if of is (list if isinstance(kind, Array) else dict):
                return _nested(kind, cells)
            case Json() if of in (list, dict) and _is_plain(cells):
                return text.vector(
                    kind, pa.array([None if cell is None else _dump(cell) for cell in cells], pa.binary())
                )
            case Integer() if of is int:
                return Vector(pa.array(cells, arrow_type(kind)), _NONE, _NONE)
            case Timestamp(unit, _) if of is int and unit is not None:
                return epoch_timestamps(kind, cells)
            case Floating(64) if of is float:
                return Vector(pa.array(cells, pa.float64()), _NONE, _NONE)
            case Floating(64) if of is int:
                # Arrow refuses integers beyond 2**53.
                return Vector(pa.array(cells, pa.int64()).cast(pa.float64()), _NONE, _NONE)
            case Boolean() if of is bool:
                return Vector(pa.array(cells, pa.bool_()), _NONE, _NONE)
            case Binary() if of is bytes:
                return Vector(pa.array(cells, pa.binary()), _NONE, _NONE)
            case Timestamp() if of is datetime:
                return _timestamps(kind, cells)
            case Decimal() if of is Exact and _arrow_can_rescale(kind, cells):
                return Vector(pa.array(cells, arrow_type(kind)), _NONE, _NONE)
            case Date() if of is date:
                return Vector(pa.array(cells, pa.date32()), _NONE, _NONE)
            case _:
                return None
    except (ValueError, OverflowError):
        return None


def _is_plain(values: list[Any]) -> bool:
    """Return whether the standard library writes the same JSON as `objects.document`, or raises ValueError."""
    for _ in range(_PLAIN_DEPTH):
        types = set(map(type, values))
        if not types <= {NoneType, bool, int, float, str, list, dict}:
            return False
        if int in types and max(value.bit_length() for value in values if type(value) is int) > 64:
            return False
        if types.isdisjoint((list, dict)):
            return True
        dicts = [value for value in values if type(value) is dict]
        if not set(map(type, chain.from_iterable(dicts))) <= {str}:
            return False
        values = list(chain(*map(dict.values, dicts), *(value for value in values if type(value) is list)))
    return False


def _arrow_can_rescale(kind: Decimal, cells: list[Exact | None]) -> bool:
    """Arrow parses a decimal into 128 bits before it changes the scale, and does not report an overflow."""
    unit = Exact(1).scaleb(-kind.scale)
    others = (str(cell) for cell in cells if cell is not None and not cell.same_quantum(unit))
    return all(len(text) <= 38 and text[-1].isdigit() and "E" not in text for text in others)


def _timestamps(kind: Timestamp, cells: list[Any]) -> Vector | None:
    """Convert datetimes, of which naive ones are in the column's zone. Returns None if a year may be out of range."""
    found = pa.array(cells, pa.timestamp("us", "UTC"))
    if not within_years(found.cast(pa.int64())):
        return None
    result = Vector(found, _NONE, _NONE)
    if kind.zone is None:
        return result
    return to_instants(result, kind.zone, pa.array([cell is not None and cell.tzinfo is None for cell in cells]))


def chosen_path(value: dict[str, Any], paths: Sequence[tuple[str, ...]]) -> tuple[str, ...]:
    """Return the one of a column's paths from which this value is read."""
    return choose(paths, partial(field_at, value), ABSENT, None)


def field_at(value: dict[str, Any], path: tuple[str, ...]) -> Any:
    """Return the field at a path, or ABSENT if a key is missing or a parent is null."""
    found: Any = value
    for depth, name in enumerate(path):
        if found is None:
            return ABSENT
        if not isinstance(found, dict):
            raise Unfit(shown(found), f"fields with {'.'.join(path[depth:])}")
        found = cast("dict[str, Any]", found).get(name, ABSENT)
        if found is ABSENT:
            return ABSENT
    return found
