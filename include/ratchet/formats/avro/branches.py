"""The field `_branch`, which has the name of the record that a union holds."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, cast

from ratchet.formats.json.paths import paths_of
from ratchet.formats.registry.inference import ELEMENT, Path
from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Map, Struct, Type

BRANCH = "_branch"


def branch_paths(columns: Iterable[Column]) -> list[Path]:
    """Return the paths of the `_branch` fields that the columns read."""
    paths = (each for column in columns for path in paths_of(column) for each in _leaves(path, column.type))
    return [path for path in paths if path[-1:] == (BRANCH,)]


def _leaves(path: Path, kind: Type) -> Iterator[Path]:
    match kind:
        case Struct(members):
            for member in members:
                yield from _leaves((*path, member.name), member.type)
        case Array(inner) | Map(inner):
            yield from _leaves((*path, ELEMENT), inner)
        case _:
            yield path


def with_branches(value: Any, paths: list[Path]) -> Any:
    """Replace fastavro's (name, record) pairs with their records, and keep the names at `paths`."""
    if isinstance(value, tuple):
        name, value = cast("tuple[str, Any]", value)
        if (BRANCH,) in paths and isinstance(value, dict):
            value = {BRANCH: name, **value}
    if isinstance(value, dict):
        fields = cast("dict[str, Any]", value).items()
        return {name: with_branches(each, _below(paths, name)) for name, each in fields}
    if isinstance(value, list):
        inner = _below(paths, ELEMENT)
        return [with_branches(each, inner) for each in cast("list[Any]", value)]
    return value


def _below(paths: list[Path], name: str) -> list[Path]:
    return [path[1:] for path in paths if len(path) > 1 and path[0] in (name, ELEMENT)]
