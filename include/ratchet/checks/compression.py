"""The size of a value after PostgreSQL's TOAST compression, which decides whether a long key fits an index."""

from __future__ import annotations

from collections import defaultdict

import numpy as np
import pyarrow as pa

_HEADER = 8
_WINDOW, _LONGEST_MATCH = 4095, 273


def compressed_size(data: bytes, method: str, limit: int) -> int | None:
    """Return the size with its header, or None if the value stays uncompressed or needs more than `limit` bytes."""
    size = len(pa.compress(data, "lz4_raw")) if method == "lz4" else _pglz_size(data, limit)
    return size + _HEADER if size is not None and size + _HEADER <= min(limit, len(data) - 3) else None


def _pglz_size(data: bytes, limit: int) -> int | None:
    """Count pglz's output with its default strategy: a control bit per item, and one to three bytes for the item."""
    if len(data) < 32:
        return None
    limit = min(limit + 1, len(data) * 75 // 100)
    if _least_size(data[: 4 * limit]) >= limit:
        return None
    buckets = min(8192, max(512, 4 << len(data).bit_length()))
    signed = memoryview(data).cast("b")

    def bucket(at: int) -> int:
        if len(data) - at < 4:
            return signed[at] % buckets
        return (signed[at] << 6 ^ signed[at + 1] << 4 ^ signed[at + 2] << 2 ^ signed[at + 3]) % buckets

    history: defaultdict[int, list[int]] = defaultdict(list)
    position = size = items = 0
    while position < len(data):
        if size >= limit or (size >= 1024 and items == position):
            return None
        length = _match_length(data, position, history[bucket(position)])
        size += (items % 8 == 0) + (1 if length == 1 else 2 if length <= 17 else 3)
        items += 1
        for at in range(position, position + length):
            history[bucket(at)].append(at)
        position += length
    return size if size < limit else None


def _least_size(data: bytes) -> int:
    """Return a lower bound for pglz's output, also of any longer value that starts with `data`.

    A literal takes 9 bits. pglz finds matches by four bytes, so a match saves at most 19 bits for each position in it
    whose four bytes have occurred before. Only the last match can be shorter.
    """
    words = np.sort(np.ndarray(len(data) - 3, np.uint32, data, strides=(1,)))
    repeats = int((words[1:] == words[:-1]).sum())
    return (9 * len(data) - 19 * (repeats + 1)) // 8


def _match_length(data: bytes, position: int, candidates: list[int]) -> int:
    """Return how many bytes the next item covers. The search settles for less with each older candidate."""
    best, enough, most = 0, 128, min(_LONGEST_MATCH, len(data) - position)
    for start in reversed(candidates):
        if position - start >= _WINDOW:
            break
        length = 0
        while length < most and data[start + length] == data[position + length]:
            length += 1
        best = max(best, length)
        if best >= enough:
            break
        enough -= enough // 10
    return best if best > 2 else 1
