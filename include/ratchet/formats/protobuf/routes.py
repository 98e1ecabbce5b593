"""Resolution of column paths to Protobuf fields, using the names in the .proto file."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from google.protobuf.descriptor import Descriptor, FieldDescriptor

DOCUMENTS = ("google.protobuf.Struct", "google.protobuf.Value")
"""Message types that represent JSON, whose keys are not part of the schema."""


@dataclass(frozen=True)
class Route:
    """A chain of nested fields. `rest` is the remaining path inside a final map or JSON document."""

    fields: tuple[FieldDescriptor, ...]
    rest: tuple[str, ...] = ()


@dataclass(frozen=True)
class UnresolvedPath:
    """A path that cannot be resolved. `names` lists the fields available where resolution failed."""

    description: str
    names: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.description}; it has {', '.join(self.names)}" if self.names else self.description


def route_of(message: Descriptor, path: tuple[str, ...]) -> Route | UnresolvedPath:
    """Resolve a column path against a message type."""
    fields: list[FieldDescriptor] = []
    at: Descriptor | None = message
    for depth, name in enumerate(path):
        known: Mapping[str, FieldDescriptor] = {} if at is None else at.fields_by_name
        if name not in known:
            return UnresolvedPath(f"{_parent_name(fields, message)} has no field {name!r}", tuple(known))
        field = known[name]
        fields.append(field)
        at, rest = field.message_type, path[depth + 1 :]
        is_document = at is not None and at.full_name in DOCUMENTS and not field.is_repeated
        if rest and (is_document or entry_of(field) is not None):
            return Route(tuple(fields), rest)
        if rest and field.is_repeated:
            return UnresolvedPath(f"{field.full_name} is repeated, and has no field {rest[0]!r}", ())
    return Route(tuple(fields))


def entry_of(field: FieldDescriptor) -> Descriptor | None:
    """Return the entry type of a map field, or None for other fields."""
    descriptor = field.message_type
    return descriptor if descriptor is not None and descriptor.GetOptions().map_entry else None


def _parent_name(fields: list[FieldDescriptor], message: Descriptor) -> str:
    if not fields:
        return message.full_name
    return fields[-1].full_name if fields[-1].message_type is None else fields[-1].message_type.full_name
