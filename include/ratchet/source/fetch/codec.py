"""Decompresses gzip, snappy (raw and framed), lz4 and zstd into a reusable buffer."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import cramjam
import numpy as np
import numpy.typing as npt

Octets = npt.NDArray[np.uint8]

LARGEST = 2**30
"""The maximum decompressed size of a batch, which stays within Arrow's 32-bit offsets and the process's memory."""
_INITIAL_BYTES = 16 * 2**20
"""The initial buffer size. Untouched pages use no memory."""
_FRAMED = b"\x82SNAPPY\x00"
_FRAME_HEADER = 16
"""The size of snappy-java's stream header: a magic number, a version and the oldest compatible version."""
_SNAPPY_RATIO = 22
"""The maximum compression ratio: three bytes of snappy expand to at most 64."""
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
    """The compressed data is invalid or too large. The caller adds the location to the message."""


class TooLarge(Undecodable):
    """Decompression stopped at the limit."""

    def __init__(self, limit: int):
        super().__init__(f"more than {limit:,} bytes when decompressed")


class Scratch:
    """A buffer of consecutive decompressed batches, each of at most `limit` bytes."""

    def __init__(self, limit: int | None = None):
        self._limit = limit
        self._buffer: Octets = np.empty(_INITIAL_BYTES, np.uint8)
        self.used = 0

    @property
    def content(self) -> Octets:
        """A read-only view of the content, valid until the next `add` or `clear`."""
        view = self._buffer[: self.used]
        view.flags.writeable = False
        return view

    def clear(self) -> None:
        """Discard the content, and shrink the buffer if a very large batch has grown it."""
        self.used = 0
        if len(self._buffer) > 4 * _INITIAL_BYTES:
            self._buffer = np.empty(_INITIAL_BYTES, np.uint8)

    def add(self, codec: int, source: memoryview) -> tuple[int, int]:
        """Append the decompressed `source` and return its start and end. Raises Undecodable."""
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
        """Decompress a stream of unknown size, and return its end in the buffer."""
        limit = self._limit or LARGEST
        while True:
            capacity = min(limit, len(self._buffer) - self.used)
            try:
                return self.used + int(decompress(source, self._buffer[self.used : self.used + capacity]))
            except cramjam.DecompressionError as error:
                # The error for a full buffer is undocumented, so retry any error with a larger one.
                if capacity < limit:
                    self._grow(min(limit, 8 * capacity + _INITIAL_BYTES))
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
        """Reallocate the buffer with `free` bytes after the content."""
        larger: Octets = np.empty(self.used + free, np.uint8)
        larger[: self.used] = self._buffer[: self.used]
        self._buffer = larger


def _snappy_blocks(source: memoryview) -> Iterator[memoryview]:
    if bytes(source[: len(_FRAMED)]) != _FRAMED:
        yield source
        return
    position = _FRAME_HEADER
    while position < len(source):
        if bytes(source[position : position + len(_FRAMED)]) == _FRAMED:
            # Java starts a new stream wherever its writer was flushed and wrapped again.
            position += _FRAME_HEADER
            continue
        length = int.from_bytes(source[position : position + 4], "big", signed=True)
        position += 4
        if not 0 < length <= len(source) - position:
            raise Undecodable("invalid snappy block length")
        yield source[position : position + length]
        position += length
