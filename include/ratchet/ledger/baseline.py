"""The facts about a committed slice that its replay or release is compared with."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ratchet.spec.source import Topic
from ratchet.spec.stored_formats import from_json
from ratchet.values.record_set import RecordSet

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
    records: RecordSet | None = None
    """The slice's records that a dated replay has processed."""

    def source(self, topic: str, current: Topic, connections: Collection[str]) -> Topic | None:
        """Return `current` with the formats that read the topic, or None if they are unrecorded or unavailable."""
        if route := route_of(self.routes or {}, topic):
            with suppress(LookupError):
                formats = {part: from_json(route[part], getattr(current, part)) for part in ("value", "key")}
                earlier = current.model_copy(update=formats)
                return earlier if set(earlier.connections) <= set(connections) else None
        return None

    def is_unknown(self, topic: Topic, connections: Collection[str]) -> bool:
        """Return whether the commit may have read the topic with a format that cannot be rebuilt."""
        had_route = self.routes is None or topic.is_several or route_of(self.routes, topic.title) is not None
        return had_route and self.source(topic.title, topic, connections) is None

    def renames(self, sinks: Collection[str]) -> dict[str, str]:
        """Map the name of each column of these sinks that was renamed since to its current name."""
        names = ((ddl.partition(" ")[0], name) for sink in sinks for name, ddl in self.columns.get(sink, {}).items())
        return {old: new for old, new in names if old != new}


def by_owner(commits: Sequence[Commit]) -> Iterator[tuple[RecordSet | None, RecordSet, tuple[Commit, ...]]]:
    """Group a slice's records by their last load or replay, given the visible commits in order.

    Yields the records that it processed (None for all), those that later replays did, and itself with later releases.
    """
    later = RecordSet()
    for index, commit in reversed(list(enumerate(commits))):
        if commit.records is not None or not index:
            yield commit.records, later, (commit, *(each for each in commits[index + 1 :] if each.records is None))
            later |= commit.records or RecordSet()


@dataclass(frozen=True)
class Baseline:
    commits: tuple[Commit, ...]
    """The commits that own records, oldest first."""
    drift: tuple[Mapping[str, Any], ...]
    """The slice's schema drift in the last load or replay of all records."""
    has_erased_records: bool = False
    """Whether `drift` includes records that have been erased since."""
    replaced: tuple[Commit, ...] = ()
    """The other code versions since the last accepted loss. A dead letter can have a field that only they read."""
