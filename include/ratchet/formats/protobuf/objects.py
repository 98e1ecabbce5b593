"""Conversion of parsed Protobuf messages to the Python values that `formats.objects` accepts.

- An unset field with explicit presence is null, or omitted within a nested message. With implicit presence it has its
  type's default.
- An enum becomes its name. An unnamed number fits no type, even in a closed enum, where Protobuf libraries treat it as
  an unknown field.
- Maps get string keys and are sorted by key, because the wire order is undefined.
- Well-known types become the timestamps, numbers or JSON that they represent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from google.protobuf.message_factory import GetMessageClass

from ratchet.formats.alternatives import choose
from ratchet.formats.objects import shown
from ratchet.formats.protobuf.routes import Route, entry_of
from ratchet.formats.protobuf.types import BOOL, ENUM
from ratchet.formats.protobuf.well_known import CONVERTERS, InvalidValue, is_well_known
from ratchet.spec.types import Integer, Type

if TYPE_CHECKING:
    from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor

Read = Callable[[Any], Any]


def message_base() -> Any:
    """Return the base class of all messages.

    Call methods through it, as in `message_base().HasField(message, name)`, because a field may shadow a method.
    """
    from google.protobuf.descriptor_pb2 import FileDescriptorProto

    return FileDescriptorProto.__mro__[1]


class _Absent:
    """A sentinel for a missing field."""


_ABSENT = _Absent()


def names_of(enum: EnumDescriptor) -> dict[int, str]:
    """Map each enum number to its first name."""
    result: dict[int, str] = {}
    for value in enum.values:
        result.setdefault(value.number, value.name)
    return result


class Readers:
    """Builds field accessors for the messages of one descriptor pool."""

    def __init__(self) -> None:
        self._has: Callable[[Any, str], bool] = message_base().HasField
        self._messages: dict[str, Read] = {}

    def first_of(self, kind: Type, routes: Sequence[Route]) -> Read:
        """Return an accessor for the first of these fields that was sent. An implicit default ranks as null."""
        defaults = {self.column(kind, route): self._default(kind, route) for route in routes}
        accessors = list(defaults)
        if len(accessors) == 1:
            return accessors[0]

        def read_first(message: Any) -> Any:
            values = {read: read(message) for read in accessors}

            def is_sent(read: Read) -> bool | None:
                return None if values[read] is None else values[read] != defaults[read]

            return values[choose(accessors, is_sent, None, False)]

        return read_first

    def _default(self, kind: Type, route: Route) -> Any:
        """Return the value of a field that was not sent."""
        last = route.fields[-1]
        assert last.containing_type is not None
        return self.column(kind, Route((last,), route.rest))(GetMessageClass(last.containing_type)())

    def column(self, kind: Type, route: Route) -> Read:
        """Return an accessor for a column, given the top-level message. It returns None if a parent is unset."""
        has = self._has
        *outer, last = route.fields
        is_number = isinstance(kind, Integer) and last.type == ENUM and not last.is_repeated
        read = self._field(last, is_number)

        def read_column(message: Any) -> Any:
            for step in outer:
                if not has(message, step.name):
                    return None
                message = getattr(message, step.name)
            value = read(message)
            for name in route.rest:
                if value is _ABSENT or value is None:
                    return None
                if not isinstance(value, dict):
                    return InvalidValue(shown(value))
                value = value.get(name)
            return None if value is _ABSENT else value

        return read_column

    def _field(self, field: FieldDescriptor, is_number: bool = False) -> Read:
        """Return an accessor for a field, given its message. `is_number` keeps an enum numeric."""
        name, read_unknown, has = field.name, _unknown_enum_reader(field), self._has
        entry = entry_of(field)
        if entry is not None:
            one = self._one(entry.fields_by_name["value"])
            key = _key if entry.fields_by_name["key"].type == BOOL else str

            def read(message: Any) -> Any:
                return {key(each): one(value) for each, value in sorted(getattr(message, name).items())}

        elif field.is_repeated:
            one = self._one(field)

            def read(message: Any) -> Any:
                return [one(each) for each in getattr(message, name)]

        elif field.has_presence:
            one = _identity if is_number else self._one(field)

            def read(message: Any) -> Any:
                return one(getattr(message, name)) if has(message, name) else _ABSENT

        else:
            one = _identity if is_number else self._one(field)

            def read(message: Any) -> Any:
                return one(getattr(message, name))

        return read if read_unknown is None else lambda message: read_unknown(message) or read(message)

    def _one(self, field: FieldDescriptor) -> Read:
        """Return a converter for a single value of the field."""
        if field.enum_type is not None:
            names, enum_name = names_of(field.enum_type), field.enum_type.full_name
            return lambda number: (
                names.get(number) or InvalidValue(f"the number {number}, which {enum_name} has no name for")
            )
        return _identity if field.message_type is None else self._message(field.message_type)

    def _message(self, message: Descriptor) -> Read:
        name = message.full_name
        if is_well_known(message):
            return CONVERTERS[name]
        if name not in self._messages:
            fields: list[tuple[str, Read]] = []

            def read(value: Any) -> Any:
                cells = ((each, accessor(value)) for each, accessor in fields)
                return {each: cell for each, cell in cells if cell is not _ABSENT}

            # Register the reader before visiting the fields, since the type may be recursive.
            self._messages[name] = read
            fields += [(each.name, self._field(each)) for each in message.fields]
        return self._messages[name]


def _unknown_enum_reader(field: FieldDescriptor) -> Read | None:
    """Return a function that finds a closed enum's unnamed number among a message's unknown fields."""
    entry = entry_of(field)
    enum = (field if entry is None else entry.fields_by_name["value"]).enum_type
    if enum is None or not enum.is_closed:
        return None
    from google.protobuf.unknown_fields import UnknownFieldSet

    enum_name, number = enum.full_name, field.number

    def read(message: Any) -> InvalidValue | None:
        for each in UnknownFieldSet(message):
            if each.field_number == number:
                shown_ = f"the number {each.data}" if isinstance(each.data, int) else "a number"
                return InvalidValue(f"{shown_}, which {enum_name} has no name for")
        return None

    return read


def _identity(value: Any) -> Any:
    return value


def _key(key: bool) -> str:
    return "true" if key else "false"
