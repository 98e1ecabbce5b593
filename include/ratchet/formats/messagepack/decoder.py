"""The MessagePack decoder. `formats.objects` converts the parsed fields to columns.

- A value is exactly one map. Only UTF-8 string keys name fields, and the last duplicate wins.
- Binary and string values are not interchangeable.
- The timestamp extension is read as UTC at full precision. Out-of-range timestamps and other extensions fit no column
  type, but are allowed in undeclared fields.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
from msgspec import MsgspecError, Raw, msgpack

from ratchet.formats.nanoseconds import NanoDatetime
from ratchet.formats.object_columns import ObjectColumns
from ratchet.formats.port import Decoded, NoRow
from ratchet.spec.columns import Column

WANTED = "one MessagePack map"

_TIMESTAMP = re.compile(
    rb"(?:\xd7|\xc7\x08|\xc8\x00\x08|\xc9\x00\x00\x00\x08)\xff(?=(.{4}))"
    rb"|(?:\xc7\x0c|\xc8\x00\x0c|\xc9\x00\x00\x00\x0c)\xff(?=(.{4}))",
    re.DOTALL,
)
"""Matches timestamp extensions that have a nanosecond field. False positives are possible."""
_MAPS = {*range(0x80, 0x90), 0xDE, 0xDF}
_ARRAYS = {*range(0x90, 0xA0), 0xDC, 0xDD}
_EXTENSIONS = {*range(0xD4, 0xD9), 0xC7, 0xC8, 0xC9}


@dataclass(frozen=True)
class Extension:
    """A placeholder for an unsupported extension value."""

    description: str

    def __str__(self) -> str:
        return self.description


class MessagePackDecoder:
    """Parses with msgspec, element by element if it would round or reject a timestamp."""

    def __init__(self, columns: tuple[Column, ...]):
        self.columns = columns
        self._read = msgpack.Decoder(ext_hook=_extension).decode
        self._fields = msgpack.Decoder(dict[object, Raw], ext_hook=_extension).decode
        self._items = msgpack.Decoder(list[Raw]).decode
        self._extension = msgpack.Decoder(msgpack.Ext).decode
        self._objects = ObjectColumns(columns, WANTED)

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        return self._objects.decoded(self.all_fields(values, headers))

    def all_fields(self, values: pa.BinaryArray, headers: pa.ListArray | None) -> list[object]:
        return [self._value(value) for value in values.to_pylist()]

    def _value(self, value: bytes) -> object:
        refused = (MsgspecError, ValueError, RecursionError, OverflowError)
        if not _may_have_nanoseconds(value):
            try:
                return self._read(value)
            except (*refused, TypeError):
                # The cause may be an invalid timestamp in an undeclared field.
                pass
        try:
            return self._parse_elements(value)
        except refused as error:
            return NoRow(f"the value: found {len(value)} bytes that are none ({error}), wanted {WANTED}")

    def _parse_map(self, encoded: Any) -> dict[object, Raw]:
        """msgspec 0.21 raises TypeError for an unhashable key. Give the dead letter the reason of later versions."""
        try:
            return self._fields(encoded)
        except TypeError:
            data = memoryview(encoded)
        end = bisect_left(range(len(data)), True, key=lambda size: self._has_unhashable_key(data[:size]))
        raise ValueError(f"MessagePack data is malformed: map keys must be hashable (byte {end})")

    def _has_unhashable_key(self, prefix: memoryview) -> bool:
        try:
            self._fields(prefix)
        except (TypeError, MsgspecError) as error:
            return isinstance(error, TypeError)
        return False

    def _parse_elements(self, encoded: Any) -> object:
        """Parse bytes or a msgspec.Raw recursively. msgspec's errors propagate."""
        marker = memoryview(encoded)[0] if len(memoryview(encoded)) else None
        if marker in _MAPS:
            return {name: self._parse_elements(raw) for name, raw in self._parse_map(encoded).items()}
        if marker in _ARRAYS:
            return [self._parse_elements(raw) for raw in self._items(encoded)]
        if marker not in _EXTENSIONS:
            return self._read(encoded)
        result = self._extension(encoded)
        if result.code != -1:
            return _extension(result.code, memoryview(result.data))
        try:
            return NanoDatetime.of(*_seconds_and_nanos(bytes(result.data)))
        except (ValueError, OverflowError):
            return Extension("an extension for moments that is none in the years 1 to 9999")


def _extension(code: int, data: memoryview) -> Extension:
    return Extension(f"an extension of type {code}")


def _may_have_nanoseconds(value: bytes) -> bool:
    """Return whether the value may have a sub-microsecond timestamp, which msgspec would round."""
    if b"\xff" not in value:
        return False
    # In the shorter form the nanoseconds are the upper 30 of the 32 bits.
    return any(
        (int.from_bytes(short) >> 2 if (short := result[1]) is not None else int.from_bytes(result[2])) % 1000
        for result in _TIMESTAMP.finditer(value)
    )


def _seconds_and_nanos(data: bytes) -> tuple[int, int]:
    """Return the epoch seconds and nanoseconds of a timestamp extension. Raises ValueError for an invalid length."""
    match len(data):
        case 4:
            return int.from_bytes(data), 0
        case 8:
            return int.from_bytes(data) & (1 << 34) - 1, int.from_bytes(data) >> 34
        case 12:
            return int.from_bytes(data[4:], signed=True), int.from_bytes(data[:4])
        case _:
            raise ValueError(data)
