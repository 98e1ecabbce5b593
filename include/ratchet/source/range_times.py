"""Counts the records of many offset ranges and finds their minimum and maximum timestamps, in one pass."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from ratchet.ledger.work import OffsetRange
from ratchet.source.interval import Stamps
from ratchet.source.timestamps import clamped
from ratchet.values.time_spans import Spans


class Times:
    """The number of records and the range of their Kafka timestamps, or the spans of their event times."""

    def __init__(self) -> None:
        self.records = self.undecodable = 0
        self.spans: Spans = ()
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


class Owners:
    """Assigns each record to the transaction whose ranges contain it. `on_progress` gets the number read so far."""

    def __init__(self, ranges: Mapping[int, Sequence[OffsetRange]], on_progress: Callable[[int], None]):
        self._on_progress, self._total = on_progress, 0
        self._ends: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
        for each, txid in sorted((each, txid) for txid, own in ranges.items() for each in own):
            self._ends[each.partition].append((each.until_offset, txid))

    def split(self, batches: Iterable[pa.RecordBatch]) -> Iterator[tuple[int, pa.RecordBatch]]:
        """Divide single-partition batches by txid."""
        for batch in filter(len, batches):
            for txid, part in self._parts(batch["_partition"][0].as_py(), batch["_offset"].to_numpy()):
                yield txid, batch[part]

    def times(self, stamps: Iterable[Stamps]) -> defaultdict[int, Times]:
        """Add up Kafka timestamps by txid."""
        times = defaultdict[int, Times](Times)
        for partition, offsets, millis in stamps:
            for txid, part in self._parts(partition, offsets):
                own = millis[part]
                times[txid].add(len(own), clamped(int(own.min()) * 1000), clamped(int(own.max()) * 1000))
        return times

    def _parts(self, partition: int, offsets: npt.NDArray[np.int64]) -> Iterator[tuple[int, slice]]:
        start, ends = 0, self._ends[partition]
        while start < len(offsets):
            until, txid = ends[bisect_right(ends, int(offsets[start]), key=lambda end: end[0])]
            stop = int(offsets.searchsorted(until))
            yield txid, slice(start, stop)
            start = stop
        self._total += len(offsets)
        self._on_progress(self._total)
