"""Reads dates and timestamps in the layouts that a format lists in `time_patterns`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime

from ratchet.spec.format_options import JACKSON

_ADJACENT = re.compile(r"(?:%[YymdHIMS]){2,}")
_ARRAY = re.compile(r"\[\s*[0-9]{1,9}(\s*,\s*[0-9]{1,9}){2,6}\s*\]")


def to_iso(text: str, patterns: Sequence[str], *, is_date: bool) -> str:
    """Rewrite a text in ISO 8601, or return it unchanged if no pattern matches.

    Raises:
        AmbiguousTime: Several patterns match with different results.
    """
    readings = set(_readings(text, patterns, is_date))
    if len(readings) > 1:
        raise AmbiguousTime(text)
    return readings.pop() if readings else text


class AmbiguousTime(ValueError):
    """The patterns give a text several meanings."""


def _readings(text: str, patterns: Sequence[str], is_date: bool) -> Iterator[str]:
    for pattern in patterns:
        with suppress(ValueError):
            yield _from_array(text) if pattern == JACKSON else _from_pattern(text, pattern, is_date)


def _from_pattern(text: str, pattern: str, is_date: bool) -> str:
    time = datetime.strptime(text, pattern)  # noqa: DTZ007
    # strptime accepts numbers without their leading zero, and would guess where those of 2026111 end.
    if any(time.strftime(numbers) not in text for numbers in _ADJACENT.findall(pattern)):
        raise ValueError(text)
    # A date column must not drop a time of day.
    return time.date().isoformat() if is_date and not ("%H" in pattern or "%I" in pattern) else time.isoformat()


def _from_array(text: str) -> str:
    """Rewrite Jackson's `[year, month, day, hour, minute, second, nanosecond]`, which may end early."""
    if not _ARRAY.fullmatch(text):
        raise ValueError(text)
    year, month, day, *clock = map(int, text[1:-1].split(","))
    if not clock:
        return f"{year:04}-{month:02}-{day:02}"
    hour, minute, second, nanos = [*clock, 0, 0][:4]
    return f"{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{nanos:09}"
