"""Decompression into a buffer that is used again: gzip, snappy (raw and framed), lz4 and zstd."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import cramjam
import numpy as np
import numpy.typing as npt

Octets = npt.NDArray[np.uint8]

LARGEST = 2**30
"""What one batch may decompress to, in bytes: Arrow's offsets and this process's memory end soon after."""
_USUAL = 16 * 2**20
"""The buffer's first size; pages that are never written to take no memory."""
_FRAMED = b"\x82SNAPPY\x00"
_FRAME_HEADER = 16
"""Bytes of Java's frame around snappy: its magic, a version and the oldest compatible one."""
_SNAPPY_RATIO = 22
"""At best, three bytes of snappy stand for 64."""
_FULL = "failed to write whole buffer"

GZIP, SNAPPY, LZ4, ZSTD = 1, 2, 3, 4
# pyright finds no types in cramjam's modules of compiled code.
_STREAMS: dict[int, Callable[[memoryview, Octets], int]] = {
    GZIP: cramjam.gzip.decompress_into,  # pyright: ignore
    LZ4: cramjam.lz4.decompress_into,  # pyright: ignore
    ZSTD: cramjam.zstd.decompress_into,  # pyright: ignore
}
_snappy: Any = cramjam.snappy  # pyright: ignore


class Undecodable(ValueError):
    """The bytes are not what the codec writes, or too many; the reason, without a place."""


class TooLarge(Undecodable):
    """Decompression stopped at the limit."""

    def __init__(self, limit: int):
        super().__init__(f"more than {limit:,} bytes when decompressed")


class Scratch:
    """The decompressed bytes of some batches, one after the other, each of at most `limit` bytes."""

    def __init__(self, size: int = _USUAL, limit: int | None = None):
        self._limit = limit
        self._buffer: Octets = np.empty(size, np.uint8)
        self.used = 0

    @property
    def content(self) -> Octets:
        """What is there, for reading; not valid after the next call of another method."""
        view = self._buffer[: self.used]
        view.flags.writeable = False
        return view

    def clear(self) -> None:
        """Forget the content, and the room that only a very large batch needed."""
        self.used = 0
        if len(self._buffer) > 4 * _USUAL:
            self._buffer = np.empty(_USUAL, np.uint8)

    def add(self, codec: int, source: memoryview) -> tuple[int, int]:
        """Decompress `source` behind what is there; (start, end). Raises Undecodable."""
        start = self.used
        try:
            if codec == SNAPPY:
                end = self._add_snappy(source)
            elif codec in _STREAMS:
                end = self._add_stream(_STREAMS[codec], source)
            else:
                raise Undecodable(f"unknown codec {codec}")
        except cramjam.DecompressionError as error:
            raise Undecodable(f"codec {codec}: {error}") from error
        self.used = end
        return start, end

    def _add_stream(self, decompress: Callable[[memoryview, Octets], int], source: memoryview) -> int:
        """The end of what a codec whose result has no stated size wrote."""
        limit = self._limit or LARGEST
        while True:
            room = min(limit, len(self._buffer) - self.used)
            try:
                return self.used + int(decompress(source, self._buffer[self.used : self.used + room]))
            except cramjam.DecompressionError as error:
                # Which error means that the room was too small is not documented; a larger one settles it.
                if room < limit:
                    self._grow(min(limit, 8 * room + _USUAL))
                elif _FULL in str(error):
                    raise TooLarge(limit) from error
                else:
                    raise Undecodable(f"cannot decompress within {limit:,} bytes: {error}") from error

    def _add_snappy(self, source: memoryview) -> int:
        # Two passes, because a list of all blocks would keep the garbage collector busy.
        sizes = [int(_snappy.decompress_raw_len(block)) for block in _snappy_blocks(source)]
        total, limit = sum(sizes), self._limit or LARGEST
        if total > _SNAPPY_RATIO * len(source):
            raise Undecodable("the snappy data is too short for its declared size")
        if total > limit:
            raise TooLarge(limit)
        if len(self._buffer) - self.used < total:
            self._grow(total)
        end = self.used
        for block, size in zip(_snappy_blocks(source), sizes, strict=True):
            end += int(_snappy.decompress_raw_into(block, self._buffer[end : end + size]))
        return end

    def _grow(self, free: int) -> None:
        """Make room for so many bytes behind what is used."""
        larger: Octets = np.empty(self.used + free, np.uint8)
        larger[: self.used] = self._buffer[: self.used]
        self._buffer = larger


def _snappy_blocks(source: memoryview) -> Iterator[memoryview]:
    if bytes(source[: len(_FRAMED)]) != _FRAMED:
        yield source
        return
    at = _FRAME_HEADER
    while at < len(source):
        if bytes(source[at : at + len(_FRAMED)]) == _FRAMED:
            # Java starts a new stream wherever its writer was flushed and wrapped again.
            at += _FRAME_HEADER
            continue
        length = int.from_bytes(source[at : at + 4], "big", signed=True)
        at += 4
        if not 0 < length <= len(source) - at:
            raise Undecodable("invalid snappy block length")
        yield source[at : at + length]
        at += length
