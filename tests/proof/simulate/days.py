"""The simulated records' event times, in Berlin days around the start of daylight-saving time and a month-end."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo

from ratchet.spec.pipeline import DEAD_LETTERS
from tests.proof.reference import Make

ZONE, LATENESS = "Europe/Berlin", timedelta(hours=2)
LATE = "late for a closed period"


def midnight(day: int) -> datetime:
    return (datetime(2025, 3, 29, tzinfo=ZoneInfo(ZONE)) + timedelta(days=day)).astimezone(UTC)


def day_of(partition: int, offset: int) -> int:
    """Offset 3 is from the first day, so that a schedule can start with a late record."""
    return 0 if offset == 3 else Random(f"day {partition} {offset}").randint(0, 2 + offset // 6)


def event_time(partition: int, offset: int) -> datetime:
    """Each record is from the first or the last microsecond of its day."""
    return midnight(day_of(partition, offset) + offset % 2) - timedelta(microseconds=offset % 2)


def rejecting(make: Make, cutoff: datetime | None) -> Make:
    """Turn the records from before the cutoff into dead letters."""
    letter = {DEAD_LETTERS: [{"key": None, "value": b"?", "headers": None, "error": LATE}]}
    return lambda *position: letter if cutoff and event_time(*position) < cutoff else make(*position)
