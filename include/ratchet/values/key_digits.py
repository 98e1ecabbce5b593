"""The nanoseconds that time columns drop from Kafka keys, by offset. The keys themselves are not included."""

from __future__ import annotations

import struct
import zlib
from base64 import b64decode, b64encode
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import NamedTuple

UNKNOWN = -1
_ENTRY = struct.Struct("<qq?")


class Entry(NamedTuple):
    offset: int
    digits: int = 0
    """Three decimal digits for each time column of the key, or UNKNOWN."""
    replaces: bool = False
    """Whether the task has seen the deletion of another key with the same truncated value."""


def differ(first: int, second: int) -> bool:
    return first != second and UNKNOWN not in (first, second)


def pack(entries: Iterable[Entry]) -> str:
    return b64encode(zlib.compress(b"".join(_ENTRY.pack(*each) for each in sorted(entries)))).decode()


def find(packed: str, offsets: Iterable[int]) -> Iterator[Entry]:
    """Yield the entries that exist for these offsets."""
    data = zlib.decompress(b64decode(packed))
    starts = range(0, len(data), _ENTRY.size)

    def entry(start: int) -> Entry:
        return Entry(*_ENTRY.unpack_from(data, start))

    for offset in offsets:
        index = bisect_left(starts, offset, key=lambda start: entry(start).offset)
        if index < len(starts) and (result := entry(starts[index])).offset == offset:
            yield result
