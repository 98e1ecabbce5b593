"""The declared fields and struct members of a format, in decoded rows and in parsed values."""

# pyarrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeStubs=false, reportAttributeAccessIssue=false

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.formats.columnar.arrays import Rows
from ratchet.formats.coverage import format_path
from ratchet.formats.registry.inference import ELEMENT, Path
from ratchet.spec.columns import Column, FieldPath
from ratchet.spec.types import Array, Struct, Type


@dataclass(frozen=True)
class DeclaredField:
    """A column's field, or with `steps` a struct member inside it."""

    column: Column
    steps: Path
    type: Type

    @cached_property
    def paths(self) -> list[Path]:
        return [(*each.names, *self.steps) for each in self.column.sources if isinstance(each, FieldPath)]

    @cached_property
    def names(self) -> list[str]:
        """The current name, followed by the earlier ones, each as it is written in a spec."""
        member = format_path((ELEMENT, *self.steps)).removeprefix(ELEMENT)
        return [f"{each}{member}" for each in self.column.sources]

    @cached_property
    def name(self) -> str:
        return " or ".join(self.names)

    def is_missing_in(self, value: Any) -> bool:
        """Return whether a parsed value has the field under none of its names. An explicit null is not missing."""
        return all(_is_missing(value, path) for path in self.paths)

    def has_struct_in(self, value: Any) -> bool:
        """Return whether a parsed value has the struct of this member."""
        return any(_has_struct(value, path[:-1]) for path in self.paths)


class Cells(NamedTuple):
    """A field's decoded values, and the ascending row of each. A member has none where its struct is null."""

    values: pa.Array
    rows: Rows

    @property
    def null_rows(self) -> Rows:
        return self.rows[np.asarray(self.values.is_null())] if self.values.null_count else self.rows[:0]


def declared_fields(columns: Iterable[Column]) -> list[DeclaredField]:
    """Return the fields of the columns that read one, each followed by its members."""
    return [
        DeclaredField(column, steps, kind)
        for column in columns
        if isinstance(column.source, FieldPath)
        for steps, kind in (((), column.type), *_members(column.type, ()))
    ]


def cells_of(fields: Iterable[DeclaredField], rows: pa.RecordBatch) -> list[Cells]:
    """Return the cells of each field."""
    numbers, known = np.arange(rows.num_rows), dict[tuple[str, Path], Cells]()
    result: list[Cells] = []
    # A recursive closure would be a reference cycle, which keeps the batch until the next garbage collection.
    for field in fields:
        name = field.column.name
        cells = Cells(rows[name], numbers)
        for depth, step in enumerate(field.steps):
            outer = field.steps[:depth]
            if (name, (*outer, step)) not in known:
                known.update(((name, (*outer, each)), inner) for each, inner in _inner(cells))
            cells = known[name, (*outer, step)]
        result.append(cells)
    return result


def _inner(outer: Cells) -> Iterator[tuple[str, Cells]]:
    values, rows = outer
    if pa.types.is_list(values.type):
        yield ELEMENT, Cells(values.flatten(), rows[pc.list_parent_indices(values)])
        return
    if values.null_count:
        values, rows = values.drop_null(), rows[np.asarray(values.is_valid())]
    for member, cells in zip(values.type, values.flatten(), strict=True):
        yield member.name, Cells(cells, rows)


def _members(kind: Type, steps: Path) -> Iterator[tuple[Path, Type]]:
    if isinstance(kind, Array):
        yield from _members(kind.element, (*steps, ELEMENT))
    elif isinstance(kind, Struct):
        for member in kind.members:
            yield (*steps, member.name), member.type
            yield from _members(member.type, (*steps, member.name))


def _has_struct(value: Any, path: Path) -> bool:
    if path and path[0] == ELEMENT and isinstance(value, list):
        return any(_has_struct(item, path[1:]) for item in value)
    return isinstance(value, dict) and (not path or _has_struct(value.get(path[0]), path[1:]))


def _is_missing(value: Any, path: Path) -> bool:
    if not path:
        return False
    if path[0] == ELEMENT and isinstance(value, list):
        return any(_is_missing(item, path[1:]) for item in value)
    return isinstance(value, dict) and (path[0] not in value or _is_missing(value[path[0]], path[1:]))
