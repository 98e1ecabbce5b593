"""Finds the periods in which Spark's rules for a time zone differ from those of the tzdata package."""

from __future__ import annotations

import re
import time
from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from io import BytesIO
from itertools import groupby, pairwise
from zoneinfo import ZoneInfo

from ratchet.spec.zones import rules_of, zone_names

SparkOffsets = Callable[[str, list[int]], list[int] | None]
"""Returns a zone's offset in seconds at each Unix time, or None for an unknown zone."""

HOUR, DAY, WEEK, YEAR = 3600, 24 * 3600, 7 * 24 * 3600, 366 * 24 * 3600
UPDATE_RULES = "Update the older rules: Spark's come with its Java runtime, and Python's with the tzdata package"
_YEARS_AHEAD = 20


@dataclass(frozen=True)
class Disagreement:
    """A period in Unix time, accurate to an hour, and the offsets in seconds at its start."""

    start: int
    stop: int
    in_spark: int
    in_python: int


def zones_in(text: str) -> set[str]:
    """Return the names of time zones in a text, except UTC."""
    return {*re.findall(r"[A-Z][\w/+-]+", text)} & zone_names() - {"UTC"}


def disagreements(zone: str, spark_offsets: SparkOffsets) -> list[Disagreement] | None:
    """Compare the rules from 1970 until twenty years from now. Return None if Spark does not know the zone.

    Spark does not list its transitions. One request samples each week and both sides of Python's transitions, and a
    second finds the hours at which the rules begin or cease to differ.
    """
    # The zones of `ratchet.spec.zones` would also be required of the executors' Python, which does not use this one.
    rules = ZoneInfo.from_file(BytesIO(rules_of(zone)))

    def in_python(instant: int) -> int:
        return int((datetime.fromtimestamp(instant, rules).utcoffset() or timedelta(0)).total_seconds())

    weeks = range(0, int(time.time()) + _YEARS_AHEAD * YEAR, WEEK)
    transitions = _transitions(weeks, in_python)
    instants = sorted({*weeks, *transitions, *(each - 1 for each in transitions)})
    if (offsets := spark_offsets(zone, instants)) is None:
        return None
    in_spark = dict(zip(instants, offsets, strict=True))

    def differs(instant: int) -> bool:
        return in_spark[instant] != in_python(instant)

    edges = (pair for pair in pairwise(instants) if differs(pair[0]) != differs(pair[1]))
    if hours := [hour for start, stop in edges for hour in range(start + HOUR - start % HOUR, stop, HOUR)]:
        in_spark |= zip(hours, spark_offsets(zone, hours) or (), strict=True)
    starts = [next(run) for _, run in groupby(sorted(in_spark), differs)]
    periods = pairwise([*starts, weeks.stop])
    return [Disagreement(start, stop, in_spark[start], in_python(start)) for start, stop in periods if differs(start)]


def _transitions(samples: range, offset: Callable[[int], int]) -> list[int]:
    """Return the first second of each new offset."""
    return [
        start + bisect_left(range(start, stop), True, key=lambda instant: offset(instant) != before)  # noqa: B023
        for (start, before), (stop, after) in pairwise((each, offset(each)) for each in samples)
        if before != after
    ]
