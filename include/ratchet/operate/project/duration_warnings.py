"""Warnings about durations without a unit."""

from __future__ import annotations

from collections.abc import Iterator

from ratchet.spec.durations import bare_numbers
from ratchet.spec.pipeline import Pipeline


def duration_warnings(spec: Pipeline) -> Iterator[str]:
    for name, duration in dict.fromkeys(bare_numbers(spec)):
        number = f"{duration.total_seconds():.15g}"
        yield (
            f"{spec.name}: {name}={number} has no unit, and is read as seconds. Write timedelta(seconds={number}), or "
            "the unit that you meant."
        )
