"""Compares the output of a dry run with that of the real command."""

from __future__ import annotations

from collections.abc import Mapping, Sequence


def as_dry_run(lines: Sequence[str], wording: Mapping[str, str]) -> list[str]:
    """Return the output expected of a dry run, given the real output and the phrases that differ."""
    for real, predicted in wording.items():
        lines = [line.replace(real, predicted) for line in lines]
    return [*lines, "this was a dry run: nothing was changed"]
