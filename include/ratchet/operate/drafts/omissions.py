"""Finds the sampled fields that a spec does not read."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import cast

from ratchet.formats.registry.inference import ELEMENT, Path
from ratchet.spec.columns import Column, FieldPath
from ratchet.spec.types import Array, Map, Struct, Type, quoted


def omitted_fields(payloads: Iterable[object], columns: Sequence[Column]) -> list[str]:
    """Return the paths in the payloads that no column reads, at any depth."""
    read = {column.source.names: column.type for column in columns if isinstance(column.source, FieldPath)}
    paths = dict.fromkeys(path for payload in payloads for path in _omitted(payload, read))
    steps = ((name if name == ELEMENT else f".{quoted(name)}" for name in path) for path in paths)
    return ["".join(each).removeprefix(".") for each in steps]


def outline(kind: Type) -> object:
    """Return a payload that has every field of a type."""
    match kind:
        case Struct(members):
            return {member.name: outline(member.type) for member in members}
        case Array(inner):
            return [outline(inner)]
        case Map(inner):
            return {ELEMENT: outline(inner)}
        case _:
            return None


def _omitted(value: object, read: Mapping[Path, Type]) -> Iterator[Path]:
    fields = cast("dict[str, object]", value) if isinstance(value, dict) else {}
    match read.get(()):
        case None:
            by_field: dict[str, dict[Path, Type]] = {}
            for path, kind in read.items():
                by_field.setdefault(path[0], {})[path[1:]] = kind
            for name, item in fields.items():
                for path in _omitted(item, by_field[name]) if name in by_field else [()]:
                    yield (name, *path)
        case Struct(members):
            nested = {path: kind for path, kind in read.items() if path}
            yield from _omitted(fields, nested | {(member.name,): member.type for member in members})
        case Array(inner) | Map(inner):
            for item in cast("list[object]", value) if isinstance(value, list) else fields.values():
                yield from ((ELEMENT, *path) for path in _omitted(item, {(): inner}))
        case _:
            return
