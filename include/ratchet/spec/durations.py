"""Durations from a spec, where `timedelta.max` is a natural way to say "never"."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import timedelta
from numbers import Number

from pydantic import BaseModel

MAX_SECONDS = 2**31 - 1
"""68 years, which PostgreSQL's integers and timestamps, Python's dates and the system's timers can all take."""


def capped(duration: timedelta) -> timedelta:
    return min(duration, timedelta(seconds=MAX_SECONDS))


def capped_seconds(seconds: int) -> int:
    return min(seconds, MAX_SECONDS)


def describe(duration: timedelta) -> str:
    """Format a duration as `30 days` or `1:30:00`."""
    return str(duration).removesuffix(", 0:00:00")


def without_unit(model: BaseModel, given: Mapping[str, object]) -> Iterator[str]:
    """Describe each duration that validation has made from a number. Zero is the same in every unit."""
    for name, number in given.items():
        if isinstance(number, Number) and isinstance(getattr(model, name, None), timedelta) and number:
            yield f"{name}: {number} has no unit. Write timedelta(seconds={number}), or the unit that you meant"
