"""Tracks a writer's offset range per partition, so that ascending positions can be validated without a scan."""

from __future__ import annotations

import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from ratchet.ledger.work import OffsetRange

MAX_RUNS = 1_000
"""A batch that switches partitions more often than this was shuffled and is not worth tracking."""
MAX_GAPS = 250_000
"""The number of gaps that a writer remembers for one sink, in 16 bytes each."""

Offsets = npt.NDArray[np.int64]


class Span:
    """The first and last offset of each partition. They become unknown once a position fails to ascend."""

    def __init__(self) -> None:
        self._bounds: dict[int, tuple[int, int]] | None = {}
        self._last: dict[int, tuple[int, int]] = {}
        self._gaps: dict[int, list[Offsets]] = {}
        self._gap_count = 0

    @property
    def known(self) -> Mapping[int, tuple[int, int, str]] | None:
        """The first offset, last offset and encoded gaps by partition, or None if the rows may repeat a position."""
        if self._bounds is None:
            return None
        return {partition: (*bounds, _encode(self._gaps.get(partition))) for partition, bounds in self._bounds.items()}

    def add(self, rows: pa.Table) -> None:
        """Track rows that have `_partition`, `_offset` and optionally `_n`."""
        if self._bounds is None or not rows.num_rows:
            return
        partition, offset = (rows.column(name).to_numpy() for name in ("_partition", "_offset"))
        n = rows.column("_n").to_numpy() if "_n" in rows.column_names else np.zeros(len(offset), np.int32)
        same = partition[1:] == partition[:-1]
        ascends = (offset[1:] > offset[:-1]) | ((offset[1:] == offset[:-1]) & (n[1:] > n[:-1]))
        starts = np.concatenate([[0], np.flatnonzero(~same) + 1])
        if not ascends[same].all() or len(starts) > MAX_RUNS:
            self._bounds = None
            return
        for first, last in zip(starts, [*(starts[1:] - 1), len(offset) - 1], strict=True):
            ends = [(int(offset[index]), int(n[index])) for index in (first, last)]
            self._add_gaps(int(partition[first]), offset[first : last + 1])
            if not self._extend(int(partition[first]), *ends):
                self._bounds = None
                return

    def _add_gaps(self, partition: int, offsets: Offsets) -> None:
        """Remember the start and exclusive end of each run of offsets that has no row."""
        if self._gap_count >= MAX_GAPS:
            return
        if partition in self._last:
            offsets = np.concatenate([self._last[partition][:1], offsets])
        before = np.flatnonzero(np.diff(offsets) > 1)
        if len(before):
            self._gaps.setdefault(partition, []).append(np.column_stack([offsets[before] + 1, offsets[before + 1]]))
            self._gap_count += len(before)

    def _extend(self, partition: int, first: tuple[int, int], last: tuple[int, int]) -> bool:
        """Add a run of ascending rows. Return False if it does not come after the partition's earlier rows."""
        assert self._bounds is not None, "the spans must be known"
        if partition in self._last and first <= self._last[partition]:
            return False
        start = self._bounds.get(partition, (first[0], 0))[0]
        self._bounds[partition] = (start, last[0])
        self._last[partition] = last
        return True


def _encode(gaps: list[Offsets] | None) -> str:
    if not gaps:
        return ""
    distances = np.diff(np.concatenate(gaps).ravel(), prepend=0).astype("<i8")
    return b64encode(zlib.compress(distances.tobytes(), 1)).decode()


def may_contain(offsets: Offsets, first: int, last: int, gaps: str = "") -> bool:
    """Return whether one of the sorted offsets is within a partition's span and in none of its known gaps."""
    inside = offsets[offsets.searchsorted(first) : offsets.searchsorted(last, "right")]
    edges = np.frombuffer(zlib.decompress(b64decode(gaps)) if gaps else b"", "<i8").cumsum()
    return bool((edges.searchsorted(inside, "right") % 2 == 0).any())


def outside_ranges(
    partitions: pa.ChunkedArray, offsets: pa.ChunkedArray, ranges: Iterable[OffsetRange]
) -> npt.NDArray[np.bool_]:
    """Return for each position whether it is null or in none of the ranges."""
    partition, offset = ((c.fill_null(-1) if c.null_count else c).to_numpy() for c in (partitions, offsets))
    outside = np.ones(len(offset), np.bool_)
    if not len(offset):
        return outside
    # Partition numbers are sparse, a million apart for each topic, so they cannot index an array.
    order = np.argsort(partition, kind="stable") if (partition[1:] < partition[:-1]).any() else slice(None)
    partition, offset = partition[order], offset[order]
    lowest, highest = int(partition[0]), int(partition[-1])
    for r in ranges:
        if lowest <= r.partition <= highest:
            number = partition.dtype.type(r.partition)
            rows = slice(partition.searchsorted(number), partition.searchsorted(number, "right"))
            outside[rows] &= (offset[rows] < r.from_offset) | (offset[rows] >= r.until_offset)
    result = np.empty_like(outside)
    result[order] = outside
    return result


def are_disjoint(spans: Iterable[Mapping[int, tuple[int, int]]]) -> bool:
    """Return whether the spans are disjoint, in which case no two writers share a position."""
    by_partition: dict[int, list[tuple[int, int]]] = {}
    for span in spans:
        for partition, bounds in span.items():
            by_partition.setdefault(partition, []).append(bounds)
    return all(
        before[1] < after[0]
        for ranges in by_partition.values()
        for before, after in zip(sorted(ranges), sorted(ranges)[1:], strict=False)
    )
