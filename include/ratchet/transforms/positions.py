"""Selects rows by the position of their records."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from time import monotonic

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

Position = tuple[int, int]
"""The partition and offset of a record."""
SEARCH_SECONDS = 30
"""The search for a failing record is abandoned after this long, because it delays the error."""


def positions_of(rows: pa.Table) -> Iterator[Position]:
    return zip(rows["_partition"].to_pylist(), rows["_offset"].to_pylist(), strict=True)


def is_at(rows: pa.Table, positions: Collection[Position]) -> npt.NDArray[np.bool_]:
    partitions, offsets = (pc.fill_null(rows[name], -1).to_numpy() for name in ("_partition", "_offset"))
    mask = np.isin(offsets, [offset for _, offset in positions])
    mask[mask] = [at in positions for at in zip(partitions[mask].tolist(), offsets[mask].tolist(), strict=True)]
    return mask


def first_failing(count: int, fails: Callable[[int, int], bool]) -> int | None:
    """Return the index of the first record that fails alone. `fails` tries the records from one index to another."""
    first, last, deadline = 0, count - 1, monotonic() + SEARCH_SECONDS
    while first < last and monotonic() < deadline:
        middle = (first + last) // 2
        first, last = (first, middle) if fails(first, middle) else (middle + 1, last)
    return first if first == last and fails(first, last) else None
