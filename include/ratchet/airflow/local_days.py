"""Recovers the calendar dates that a user chose for a Backfill.

Airflow turns them into instants first: its form in the time zone of the user interface, which it does not send, and its
command and API in Airflow's default time zone.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, time, timedelta, tzinfo
from functools import lru_cache
from zoneinfo import ZoneInfo, available_timezones

_END_OF_DAY = timedelta(seconds=59, milliseconds=999)
"""The seconds of the form's last date if it has no time. A time that is typed into the form has no seconds."""
_MIN_OFFSET, _MAX_OFFSET = timedelta(hours=-10), timedelta(hours=13)
"""Zones beyond these share their midnights with more populous zones across the date line."""


def local_days(first: datetime, last: datetime, zone: str, *, at_midnight: bool) -> tuple[datetime, datetime] | None:
    """Return the first and last instant of the chosen dates in `zone`, or None if the range means exact times.

    The range means dates if it consists of whole days in some time zone, and either the form sent it without times, or
    the schedule runs only `at_midnight`, so that a time of day would select nothing.
    """
    if not at_midnight and timedelta(seconds=last.second, microseconds=last.microsecond) != _END_OF_DAY:
        return None
    # Equal instants can have different time zones, which the cache would not tell apart.
    return _local_days(first.isoformat(), last.isoformat(), zone)


@lru_cache(maxsize=64)
def _local_days(first: str, last: str, zone: str) -> tuple[datetime, datetime] | None:
    local, bounds = ZoneInfo(zone), (datetime.fromisoformat(first), datetime.fromisoformat(last))
    for start, end in _readings(*bounds, local):
        if start.time() == time(0) and (end.time() == time(0) or end.time() >= time(23, 59)):
            following = datetime.combine(end.date() + timedelta(days=1), time(0), local).astimezone(UTC)
            return datetime.combine(start.date(), time(0), local).astimezone(UTC), following - timedelta.resolution
    return None


def _readings(first: datetime, last: datetime, local: tzinfo) -> Iterator[tuple[datetime, datetime]]:
    """Yield the range in each time zone that the user may have meant, the most likely first."""
    yield first.astimezone(local), last.astimezone(local)
    yield first, last
    # The form sends UTC. Any other offset is the one that the user wrote.
    if not first.utcoffset() and not last.utcoffset():
        for zone in map(ZoneInfo, sorted(available_timezones())):
            start = first.astimezone(zone)
            if _MIN_OFFSET <= (start.utcoffset() or timedelta(0)) <= _MAX_OFFSET:
                yield start, last.astimezone(zone)
