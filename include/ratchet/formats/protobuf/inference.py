"""Column type inference from Protobuf message types."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from ratchet.formats.protobuf.routes import entry_of
from ratchet.formats.protobuf.types import (
    BOOL,
    DOUBLE,
    ENUM,
    FIXED32,
    FIXED64,
    FLOAT,
    INT32,
    INT64,
    SFIXED32,
    SFIXED64,
    SINT32,
    SINT64,
    STRING,
    UINT32,
    UINT64,
)
from ratchet.formats.protobuf.well_known import is_timestamp, is_well_known, is_wrapper
from ratchet.formats.registry.inference import (
    ELEMENT,
    RECURSIVE_TYPE,
    InferredSchema,
    InferredType,
    Path,
    SchemaBuilder,
    UnsupportedType,
)
from ratchet.spec import types
from ratchet.spec.types import Array, Decimal, Floating, Integer, Map, Struct, Timestamp, Type

if TYPE_CHECKING:
    from google.protobuf.descriptor import Descriptor, FieldDescriptor

_PLAIN: dict[int, Type] = {
    **dict.fromkeys((INT32, SINT32, SFIXED32), types.INT),
    **dict.fromkeys((INT64, SINT64, SFIXED64, UINT32, FIXED32), types.BIGINT),
    **dict.fromkeys((UINT64, FIXED64), Decimal(20, 0)),
    BOOL: types.BOOLEAN,
    FLOAT: types.FLOAT,
    DOUBLE: types.DOUBLE,
    STRING: types.STRING,
    ENUM: types.STRING,
}
_DURATION = Decimal(21, 9)
"""10,000 years, to the nanosecond."""
_KNOWN: dict[str, Type] = {
    "google.protobuf.Duration": _DURATION,
    "google.protobuf.Struct": types.JSON,
    "google.protobuf.Value": types.JSON,
    "google.protobuf.ListValue": types.JSON,
    "google.type.Date": types.DATE,
    "google.type.TimeOfDay": types.TIME,
}


def infer(message: Descriptor) -> InferredSchema:
    return _Inferrer().infer(message)


def field_type(field: FieldDescriptor) -> Type:
    """Return a type for one field, with `json` for a message."""
    kind = _PLAIN.get(field.type, types.BINARY) if field.message_type is None else types.JSON
    return Array(kind) if field.is_repeated else kind


class _Inferrer:
    def __init__(self) -> None:
        self._builder = SchemaBuilder()
        self._ancestors: list[str] = []
        """Names of the enclosing message types, for detecting recursion."""

    def infer(self, message: Descriptor) -> InferredSchema:
        return self._builder.build(self._builder.members((), self._fields(message)))

    def _fields(self, message: Descriptor) -> Iterator[tuple[str, Callable[[Path], InferredType]]]:
        self._ancestors.append(message.full_name)
        for each in message.fields:
            yield each.name, lambda at, item=each: self._field(item, at)
        self._ancestors.pop()

    def _field(self, field: FieldDescriptor, path: Path) -> InferredType:
        # An earlier schema version may lack any field, which is then null.
        if not field.has_presence:
            self._builder.later(path)
        entry = entry_of(field)
        if entry is not None:
            if entry.fields_by_name["key"].type != STRING:
                self._builder.remark(path, "its keys are converted to strings")
            return Map(self._one(entry.fields_by_name["value"], (*path, ELEMENT))), True
        if field.is_repeated:
            return Array(self._one(field, (*path, ELEMENT))), True
        return self._one(field, path), True

    def _one(self, field: FieldDescriptor, path: Path) -> Type:
        if field.message_type is not None:
            return self._message(field.message_type, path)
        if field.type == ENUM:
            self._builder.also(path, Integer)
        return _PLAIN.get(field.type, types.BINARY)

    def _message(self, message: Descriptor, path: Path) -> Type:
        name = message.full_name
        if is_timestamp(message):
            self._builder.remark(
                path, "strict rejects timestamps with digits beyond microseconds; plain timestamp truncates them"
            )
            return Timestamp(strict=True)
        if is_wrapper(message):
            return _PLAIN.get(message.fields_by_name["value"].type, types.BINARY)
        if is_well_known(message) and name in _KNOWN:
            self._builder.also(path, *((Floating,) if _KNOWN[name] == _DURATION else ()))
            return _KNOWN[name]
        if is_well_known(message) and name.endswith(".Decimal"):
            raise UnsupportedType(
                "it is a decimal of unlimited precision; declare decimal(p,s) with enough digits for your values"
            )
        if name in self._ancestors:
            raise UnsupportedType(RECURSIVE_TYPE)
        return self._struct(message, path)

    def _struct(self, message: Descriptor, path: Path) -> Struct:
        return self._builder.struct(path, self._fields(message))
