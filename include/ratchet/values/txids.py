"""Sets of txids that are stored as ranges, because they can span a pipeline's whole history."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import dataclass


@dataclass(frozen=True)
class Txids:
    """A set of txids. `ranges` has the first and last txid of each consecutive run, in ascending order."""

    ranges: tuple[tuple[int, int], ...] = ()

    @classmethod
    def of(cls, txids: Iterable[int]) -> Txids:
        return txids if isinstance(txids, Txids) else cls.from_ranges((txid, txid) for txid in txids)

    @classmethod
    def between(cls, first: int, last: int) -> Txids:
        """Return the txids from `first` to `last`, inclusive."""
        return cls.from_ranges([(first, last)])

    @classmethod
    def from_ranges(cls, ranges: Iterable[tuple[int, int]]) -> Txids:
        merged: list[tuple[int, int]] = []
        for first, last in sorted(each for each in ranges if each[0] <= each[1]):
            if merged and first <= merged[-1][1] + 1:
                merged[-1] = merged[-1][0], max(last, merged[-1][1])
            else:
                merged.append((first, last))
        return cls(tuple(merged))

    @property
    def first(self) -> int:
        return self.ranges[0][0]

    @property
    def last(self) -> int:
        return self.ranges[-1][1]

    def __len__(self) -> int:
        return sum(last - first + 1 for first, last in self.ranges)

    def __bool__(self) -> bool:
        return bool(self.ranges)

    def __iter__(self) -> Iterator[int]:
        return (txid for first, last in self.ranges for txid in range(first, last + 1))

    def __contains__(self, txid: object) -> bool:
        if not isinstance(txid, int):
            return False
        index = bisect_right(self.ranges, txid, key=lambda each: each[0])
        return index > 0 and txid <= self.ranges[index - 1][1]

    def __or__(self, other: Txids) -> Txids:
        return Txids.from_ranges((*self.ranges, *other.ranges))

    def __and__(self, other: Txids) -> Txids:
        return self - (self - other)

    def __sub__(self, other: Txids) -> Txids:
        remaining: list[tuple[int, int]] = []
        for first, last in self.ranges:
            start, index = first, bisect_right(other.ranges, first - 1, key=lambda each: each[1])
            while index < len(other.ranges) and other.ranges[index][0] <= last:
                remaining.append((start, other.ranges[index][0] - 1))
                start, index = other.ranges[index][1] + 1, index + 1
            remaining.append((start, last))
        return Txids.from_ranges(remaining)
