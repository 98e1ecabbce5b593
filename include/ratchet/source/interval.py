"""Finds the offset at which a data interval ends in each partition, ignoring timestamps far in the future.

Kafka returns the first log entry at or after a timestamp. That entry may be a record dated 2099 by mistake, an aborted
record or a transaction marker, and it would block all later records until an interval reached its timestamp. Kafka's
result is therefore only the starting point for a scan of the records.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, NamedTuple

import numpy as np
import numpy.typing as npt

from ratchet.ledger.topics import Topics
from ratchet.ledger.work import OffsetRange

FIRST_SCAN = 1_000
"""The number of offsets per partition in the first scan. Usually the first record ends the interval."""
_GROWTH = 8
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)


@dataclass(frozen=True)
class IntervalEnd:
    """The end of a run's data interval, and the bounds of the scan for it.

    A record with a timestamp from `at` to `latest` ends the interval in its partition. One after `latest` is processed
    with its neighbours. Offsets below `starts` are already planned. The scan stops after `most` offsets, the maximum
    size of a plan. `reader` and `batch_bytes` come from the spec's topic.
    """

    at: datetime
    latest: datetime
    starts: Mapping[int, int]
    most: int
    reader: Literal["columnar", "spark"] = "columnar"
    batch_bytes: int | None = None

    def __post_init__(self) -> None:
        if self.at.tzinfo is None:
            raise ValueError(f"{self.at} has no time zone")

    @property
    def since(self) -> int:
        """`at` as a Kafka timestamp."""
        return millis(self.at)

    @property
    def last(self) -> int:
        """`latest` as a Kafka timestamp."""
        return _since_epoch(self.latest) // _MILLISECOND


def millis(at: datetime) -> int:
    """Round up to milliseconds since 1970. The minimum is 0, because Kafka gives negative values special meanings."""
    return max(0, -(-_since_epoch(at) // _MILLISECOND))


def _since_epoch(at: datetime) -> timedelta:
    # Airflow passes pendulum datetimes, whose own subtraction gives a type that a timedelta cannot divide.
    return datetime.__sub__(at, _EPOCH)


class Stamps(NamedTuple):
    """Ascending offsets of one partition, and their timestamps in milliseconds since 1970."""

    partition: int
    offsets: npt.NDArray[np.int64]
    millis: npt.NDArray[np.int64]


@dataclass(frozen=True)
class FutureRecords:
    """A partition's records with implausibly late timestamps: the first offset, its timestamp, and their count."""

    offset: int
    millis: int
    records: int

    def __str__(self) -> str:
        # Years may have more digits than a datetime can hold.
        time = str(np.datetime64(self.millis, "ms")).replace("T", " ").partition(".")[0]
        return (
            f"timestamped {time} UTC" if self.records == 1 else f"timestamped in the future (the first at {time} UTC)"
        )


Read = Callable[[list[OffsetRange]], Iterator[Stamps]]
"""Reads the committed records of at most one range per partition, in offset order."""


def interval_ends(
    topics: Topics, end: IntervalEnd, candidates: Mapping[int, int], stable: Mapping[int, int], read: Read
) -> tuple[dict[int, int], dict[int, FutureRecords]]:
    """Return the interval's end offset and the future-dated records before it, both by partition.

    `candidates` has Kafka's offsets for `end.since`, or -1 if no entry is that late. After the first scan, planned
    offsets are skipped. The interval ends at the first committed record from `at` to `latest`, or else at the last
    stable offset. If that is more than a plan can take, it ends where the scan stopped.
    """
    position = {p: at for p, at in candidates.items() if 0 <= at < stable[p]}
    ends = {p: at for p, at in stable.items() if p not in position}
    ahead: dict[int, FutureRecords] = {}
    size, scanned = FIRST_SCAN, 0
    while position and scanned < end.most:
        ranges = [OffsetRange(topics.name(p), p, at, min(at + size, stable[p])) for p, at in sorted(position.items())]
        ends |= _ends_within(ranges, end, ahead, read)
        for r in ranges:
            start = end.starts.get(r.partition, 0)
            # Count only offsets that a plan could take, so an early end leaves more for the other partitions.
            scanned += max(0, ends.get(r.partition, r.until_offset) - max(r.from_offset, start))
            position[r.partition] = max(r.until_offset, start)
        ends |= {p: stable[p] for p, at in position.items() if p not in ends and at >= stable[p]}
        position = {p: at for p, at in position.items() if p not in ends}
        size = max(FIRST_SCAN, min(size * _GROWTH, (end.most - scanned) // max(1, len(position))))
    return ends | position, ahead


def _ends_within(
    ranges: list[OffsetRange], end: IntervalEnd, ahead: dict[int, FutureRecords], read: Read
) -> dict[int, int]:
    """Return the interval ends within these ranges, and add the future-dated records before them to `ahead`."""
    ends: dict[int, int] = {}
    stamps: Any = read(ranges)
    with closing(stamps):
        for partition, offsets, millis in stamps:
            if partition in ends:
                continue
            later = np.flatnonzero((millis >= end.since) & (millis <= end.last))
            if len(later):
                ends[partition] = int(offsets[later[0]])
            upto = later[0] if len(later) else len(offsets)
            future = np.flatnonzero((millis[:upto] > end.last) & (offsets[:upto] >= end.starts.get(partition, 0)))
            if len(future):
                first = ahead.get(partition, FutureRecords(int(offsets[future[0]]), int(millis[future[0]]), 0))
                ahead[partition] = FutureRecords(first.offset, first.millis, first.records + len(future))
            if len(ends) == len(ranges):
                break
    return ends


def stamps_of(batches: Iterable[Any]) -> Iterator[Stamps]:
    """Extract the offsets and timestamps from single-partition batches with `port.SCHEMA`."""
    for batch in batches:
        micros = batch.column("_timestamp").view("int64").to_numpy()
        yield Stamps(batch.column("_partition")[0].as_py(), batch.column("_offset").to_numpy(), micros // 1000)
