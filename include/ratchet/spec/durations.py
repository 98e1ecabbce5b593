"""Durations from a spec, where `timedelta.max` is a natural way to say "never"."""

from __future__ import annotations

from datetime import timedelta

MAX_SECONDS = 2**31 - 1
"""68 years, which PostgreSQL's integers and timestamps, Python's dates and the system's timers can all take."""


def capped(duration: timedelta) -> timedelta:
    return min(duration, timedelta(seconds=MAX_SECONDS))


def capped_seconds(seconds: int) -> int:
    return min(seconds, MAX_SECONDS)


def describe(duration: timedelta) -> str:
    """Format a duration as `30 days` or `1:30:00`."""
    return str(duration).removesuffix(", 0:00:00")
