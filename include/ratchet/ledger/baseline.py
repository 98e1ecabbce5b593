"""The facts about a committed slice that its replay is compared with."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

Routes = Mapping[str, Mapping[str, Any]]
"""The stored `value`, `key` and `sinks` of a code version, by topic."""
EVERY_TOPIC = ""
"""The only topic of `Routes` if the spec has no routes."""


def route_of(routes: Routes, topic: str) -> Mapping[str, Any] | None:
    return routes.get(topic) or routes.get(EVERY_TOPIC)


@dataclass(frozen=True)
class Commit:
    """A load, replay or release whose rows are visible.

    `routes` is None if the ledger does not have its code version. `columns` maps each sink to the current names of its
    columns and their declarations at the time of the commit.
    """

    routes: Routes | None
    columns: Mapping[str, Mapping[str, str]]
    decoder_version: int


@dataclass(frozen=True)
class Baseline:
    commits: tuple[Commit, ...]
    """The last load or replay, followed by its releases."""
    drift: tuple[Mapping[str, Any], ...]
    """The slice's schema drift in the first of these commits."""
    writers: Mapping[str, Sequence[int]]
    """The slice's writers in that commit, by sink."""
    has_erased_records: bool = False
    """Whether the result includes records that have been erased since."""
