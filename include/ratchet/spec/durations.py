"""Durations from a spec, where `timedelta.max` is a natural way to say "never"."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta
from numbers import Number
from typing import cast

from pydantic import BaseModel

MAX_SECONDS = 2**31 - 1
"""68 years, which PostgreSQL's integers and timestamps, Python's dates and the system's timers can all take."""
_bare: dict[int, timedelta] = {}
"""The durations that were given as numbers, by id. A mark on the spec itself would affect its equality or hash."""


def capped(duration: timedelta) -> timedelta:
    return min(duration, timedelta(seconds=MAX_SECONDS))


def capped_seconds(seconds: int) -> int:
    return min(seconds, MAX_SECONDS)


def describe(duration: timedelta) -> str:
    """Format a duration as `30 days` or `1:30:00`."""
    return str(duration).removesuffix(", 0:00:00")


def note_bare_numbers(model: BaseModel, given: Mapping[str, object]) -> None:
    """Remember the durations that validation has made from numbers. Zero is the same in every unit."""
    for name, argument in given.items():
        if isinstance(argument, Number) and isinstance(value := getattr(model, name, None), timedelta) and value:
            _bare[id(value)] = value


def bare_numbers(part: object) -> Iterator[tuple[str, timedelta]]:
    """Yield the field and value of each duration in a spec that was given as a number."""
    if isinstance(part, BaseModel):
        for name, value in part:
            yield from [(name, value)] if id(value) in _bare else bare_numbers(value)
    elif isinstance(part, list | tuple):
        for each in cast("Sequence[object]", part):
            yield from bare_numbers(each)
