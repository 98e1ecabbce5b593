"""Compiled UTF-8 validation and string copying.

Importing this module loads or compiles machine code.
"""

from __future__ import annotations

from typing import Any

import numba

from ratchet.values.compiled import compiled

types: Any = numba.types

DATA = types.Array(types.uint8, 1, "C", readonly=True)
"""The Numba type of a batch's data buffer."""


@compiled(types.boolean(DATA, types.int64, types.int64), inline="always")
def is_utf8(data: Any, at: int, end: int) -> bool:
    """Return whether the bytes are valid UTF-8, with no surrogates or overlong encodings."""
    while at < end:
        first = data[at]
        at += 1
        if first < 0x80:
            continue
        low, high = 0x80, 0xBF
        if 0xC2 <= first <= 0xDF:
            more = 1
        elif 0xE0 <= first <= 0xEF:
            more = 2
            if first == 0xE0:
                low = 0xA0
            elif first == 0xED:
                high = 0x9F
        elif 0xF0 <= first <= 0xF4:
            more = 3
            if first == 0xF0:
                low = 0x90
            elif first == 0xF4:
                high = 0x8F
        else:
            return False
        if more > end - at:
            return False
        for _ in range(more):
            if data[at] < low or data[at] > high:
                return False
            low, high = 0x80, 0xBF
            at += 1
    return True


@compiled(types.void(DATA, types.int64[::1], types.int64[::1], types.int32[::1], types.uint8[::1]))
def gather(data: Any, starts: Any, lengths: Any, offsets: Any, into: Any) -> None:
    """Concatenate each `data[starts[i]:starts[i] + lengths[i]]` into Arrow's data and offset buffers."""
    to = 0
    for i in range(len(starts)):
        for j in range(lengths[i]):
            into[to + j] = data[starts[i] + j]
        to += lengths[i]
        offsets[i + 1] = to
