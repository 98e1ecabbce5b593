"""Schema registry framing for Protobuf, which identifies a message type after the schema id."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import pyarrow as pa

from ratchet.formats.port import NoRow
from ratchet.formats.registry.client import SchemaId
from ratchet.formats.registry.framing import Framed, Framing
from ratchet.values.unfit import excerpt

_FIRST = (0,)
_MAX_DEPTH = 100
"""Maximum nesting of message type declarations."""
_MAX_INDEX_BYTES = 5
"""Maximum size of an encoded index in bytes."""


@dataclass(frozen=True)
class FramedMessage:
    """A schema id or GUID, the message type as indexes or a short name, and the payload offset."""

    schema: SchemaId
    message: tuple[int, ...] | str
    start: int


class MessageFraming:
    """Extracts the schema id and message type of values or keys.

    Confluent's serializers write an index count and the indexes as zigzag varints, or a single 0 for the first message
    type. Apicurio's put the type name in a header next to the content id, and sometimes also before the message.
    """

    def __init__(self, part: Literal["value", "key"]):
        self._framing = Framing(part, "BINARY", messages=True)

    def framed(self, array: pa.BinaryArray, headers: pa.ListArray | None) -> list[FramedMessage | NoRow]:
        """Return the framing of each value, or NoRow if it is invalid."""
        pairs = zip(array.to_pylist(), self._framing.framed(array, headers), strict=True)
        return [framing if isinstance(framing, NoRow) else _message(value, framing) for value, framing in pairs]


def _message(value: bytes, framing: Framed) -> FramedMessage | NoRow:
    if framing.message_name is not None:
        if not framing.message_name:
            return NoRow("the value: its headers name a schema by Apicurio's id, and no message type of it")
        return FramedMessage(
            framing.schema, framing.message_name, _skip_type_name(value, framing.message_name.encode())
        )
    data, start = (value, framing.start) if framing.suffix is None else (framing.suffix, 0)
    try:
        indexes, end = _indexes(data, start)
    except (ValueError, IndexError):
        shown = excerpt(data[start : start + 20].hex())
        return NoRow(
            f"the value: found {shown or 'nothing'} behind the id of schema {framing.schema}, wanted the indexes of a "
            "message type"
        )
    return FramedMessage(framing.schema, indexes, framing.start if framing.suffix is not None else end)


def _indexes(data: bytes, at: int) -> tuple[tuple[int, ...], int]:
    """Return the message indexes and their end offset. Raises ValueError or IndexError if they are malformed."""
    count, at = _varint(data, at)
    if not 0 <= count <= _MAX_DEPTH:
        raise ValueError(count)
    result: list[int] = []
    for _ in range(count):
        index, at = _varint(data, at)
        result.append(index)
    return tuple(result) or _FIRST, at


def _varint(data: bytes, at: int) -> tuple[int, int]:
    raw = 0
    for k in range(_MAX_INDEX_BYTES):
        byte = data[at + k]
        raw |= (byte & 127) << 7 * k
        if byte < 128:
            return (raw >> 1) ^ -(raw & 1), at + k + 1
    raise ValueError(raw)


def _skip_type_name(value: bytes, name: bytes) -> int:
    """Return the payload offset, skipping a leading message that holds only the type name."""
    front = bytes([len(name) + 2, 0x0A, len(name), *name]) if len(name) < 126 else b""
    return len(front) if front and value.startswith(front) else 0
