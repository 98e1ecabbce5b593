"""The retention properties of a Delta table.

Spark accepts durations such as '365 days' and 'INTERVAL 1 WEEK 2 DAYS'. delta-rs reads only the form
'interval 365 days', and silently uses its default or the first term for any other.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from datetime import timedelta

FILE_RETENTION, LOG_RETENTION = "delta.deletedFileRetentionDuration", "delta.logRetentionDuration"
DIRECT_MINIMUM = timedelta(days=2)
"""The shortest safe file retention for direct writes, whose files can wait a day for their commit."""
_UNIT = "(microsecond|millisecond|second|minute|hour|day|week)s?"
_READABLE = re.compile(rf"interval \d+ {_UNIT}")
_TERM = re.compile(rf"([+-]?)\s*(\d+(?:\.\d*)?)\s+{_UNIT}")
_DURATION = re.compile(rf"(interval\s+)?{_TERM.pattern}(\s+{_TERM.pattern})*")


def duration(properties: Mapping[str, str], name: str) -> timedelta | None:
    """Return a property's duration as Spark reads it, or None if it is unset or invalid."""
    text = properties.get(name, "").strip().lower()
    if not _DURATION.fullmatch(text):
        return None
    terms = (timedelta(**{f"{unit}s": float(sign + number)}) for sign, number, unit in _TERM.findall(text))
    try:
        return sum(terms, timedelta(0))
    except OverflowError:
        return timedelta.max


def unreadable(properties: Mapping[str, str]) -> list[str]:
    """Return the retention properties that delta-rs might misread."""
    names = FILE_RETENTION, LOG_RETENTION
    return [name for name in names if name in properties and not _READABLE.fullmatch(properties[name])]


def respelled(properties: Mapping[str, str], name: str) -> str | None:
    """Return an unreadable property's duration in a form that delta-rs reads. None if it is readable or invalid."""
    period = duration(properties, name)
    if period is None or period < timedelta(0) or name not in unreadable(properties):
        return None
    units = {unit: timedelta(**{unit: 1}) for unit in ("days", "hours", "seconds", "microseconds")}
    return next(f"interval {period // size} {unit}" for unit, size in units.items() if not period % size)


def allows_log_cleanup(properties: Mapping[str, str]) -> bool:
    """Whether delta-rs would delete only those log entries that the table's owner lets expire."""
    is_enabled = properties.get("delta.enableExpiredLogCleanup", "true").lower() == "true"
    return is_enabled and LOG_RETENTION not in unreadable(properties)


def remedy(properties: Mapping[str, str], name: str) -> str:
    """Say how to make a property readable."""
    if value := respelled(properties, name):
        return f"Set that table property to '{value}'."
    return "Set that table property in the form 'interval 30 days'."


def warnings(properties: Mapping[str, str], *, direct: bool) -> Iterator[tuple[str, str]]:
    """Yield the problem and remedy of each property that the owner should change."""
    if LOG_RETENTION in unreadable(properties):
        yield (
            f"delta-rs cannot interpret {LOG_RETENTION} = {properties[LOG_RETENTION]!r}, so ratchet deletes no log "
            "entries",
            remedy(properties, LOG_RETENTION),
        )
    period = duration(properties, FILE_RETENTION)
    if direct and period is not None and period < DIRECT_MINIMUM:
        yield (
            f"{FILE_RETENTION} = {properties[FILE_RETENTION]!r} lets VACUUM delete files that await their commit",
            f"Set that table property to 'interval {DIRECT_MINIMUM.days} days' or longer.",
        )
