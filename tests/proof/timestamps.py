"""Kafka timestamps for simulated records, which are out of order within and between partitions."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta

DAYS = range(4)


def midnight(day: int) -> datetime:
    return datetime(2025, 3, 1, tzinfo=UTC) + timedelta(days=day)


def day_of(partition: int, offset: int) -> int:
    return (offset // 3 + partition % 2) % len(DAYS)


def timestamp(partition: int, offset: int) -> datetime:
    """Each record is from the first or the last millisecond of its day."""
    return midnight(day_of(partition, offset)) + offset % 2 * timedelta(days=1, milliseconds=-1)


def is_within(periods: Iterable[tuple[datetime, datetime]], position: tuple[int, int]) -> bool:
    return any(start <= timestamp(*position) < end for start, end in periods)


def time_range(positions: Iterable[tuple[int, int]]) -> dict[str, datetime | None]:
    """Return a vote's fields."""
    times = [timestamp(*position) for position in positions]
    return {"earliest": min(times, default=None), "latest": max(times, default=None)}


def spans_day(positions: Iterable[tuple[int, int]], day: int) -> bool:
    """Whether a backfill of the day must cover the transaction with these records."""
    days = [day_of(*position) for position in positions]
    return bool(days) and min(days) <= day <= max(days)
