"""A few spans of time that together contain a set of timestamps.

With only a minimum and a maximum, one stray timestamp would put its transaction into every period in between.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from itertools import pairwise

Spans = tuple[tuple[int, int], ...]
"""Ascending pairs of a first and a last microsecond since 1970, both included."""

DAY = 86_400_000_000
MAX_SPANS = 16
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_LIMITS = datetime(1, 1, 4, tzinfo=UTC), datetime(9999, 12, 28, tzinfo=UTC)
"""These leave room for rounding to a day in any time zone."""


def merged(spans: Iterable[Sequence[int]]) -> Spans:
    """Join spans across gaps of up to a day, and then across the smallest gaps until at most MAX_SPANS remain."""
    joined: list[tuple[int, int]] = []
    for first, last in sorted(map(tuple, spans)):
        if joined and first - joined[-1][1] <= DAY:
            joined[-1] = joined[-1][0], max(joined[-1][1], last)
        else:
            joined.append((first, last))
    if len(joined) <= MAX_SPANS:
        return tuple(joined)
    widest = sorted(range(1, len(joined)), key=lambda i: joined[i - 1][1] - joined[i][0])[: MAX_SPANS - 1]
    return tuple((joined[i][0], joined[j - 1][1]) for i, j in pairwise([0, *sorted(widest), len(joined)]))


def to_micros(timestamp: datetime) -> int:
    return (timestamp - _EPOCH) // _MICROSECOND


def from_micros(micros: int) -> datetime:
    """Return the nearest time within the years 1 to 9999."""
    lowest, highest = map(to_micros, _LIMITS)
    return _EPOCH + min(max(micros, lowest), highest) * _MICROSECOND


def midnight(day: date, zone: tzinfo) -> datetime:
    """Return a day's first instant in UTC, even if daylight saving skips or repeats its midnight."""
    return datetime.combine(day, time(), zone).astimezone(UTC)
