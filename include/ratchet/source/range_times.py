"""Counts the records of many offset ranges and finds their minimum and maximum timestamps, in one pass."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from ratchet.ledger.work import OffsetRange
from ratchet.source.interval import Stamps
from ratchet.source.timestamps import clamped


class Times:
    """The number of records and the range of their timestamps."""

    def __init__(self) -> None:
        self.records = 0
        self.earliest: datetime | None = None
        self.latest: datetime | None = None

    def add(self, records: int, earliest: datetime, latest: datetime) -> None:
        self.records += records
        self.earliest = min(self.earliest or earliest, earliest)
        self.latest = max(self.latest or latest, latest)


def coalesce(ranges: Iterable[OffsetRange]) -> list[OffsetRange]:
    """Join adjacent ranges, because each range costs at least one fetch."""
    joined: list[OffsetRange] = []
    for each in sorted(ranges):
        if joined and (joined[-1].partition, joined[-1].until_offset) == (each.partition, each.from_offset):
            joined[-1] = replace(joined[-1], until_offset=each.until_offset)
        else:
            joined.append(each)
    return joined


def times_by_txid(
    ranges: Mapping[int, Sequence[OffsetRange]], on_progress: Callable[[int], None], stamps: Iterable[Stamps]
) -> dict[int, Times]:
    """Assign each record to the transaction whose ranges contain it. `on_progress` gets the number read so far."""
    ends: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
    for each, txid in sorted((each, txid) for txid, own in ranges.items() for each in own):
        ends[each.partition].append((each.until_offset, txid))
    times, total = {txid: Times() for txid in ranges}, 0
    for partition, offsets, millis in stamps:
        start = 0
        while start < len(offsets):
            until, txid = ends[partition][bisect_right(ends[partition], int(offsets[start]), key=lambda end: end[0])]
            part = millis[start : offsets.searchsorted(until)]
            times[txid].add(len(part), clamped(int(part.min()) * 1000), clamped(int(part.max()) * 1000))
            start += len(part)
        total += len(offsets)
        on_progress(total)
    return times
