"""What a topic's records have shown of their fields, from which a renamed field is recognized.

A field counts as renamed when a record lacks it although all earlier ones, at least `ENOUGH`, had it, and the same
record has an undeclared field that is new. Either alone is legal, so sparse and mixed events are not affected. A field
stays new if the topic's first `ENOUGH` records did not have it, because a producer may send both names for a while.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgspec

ENOUGH = 100
RECORDS = ""
"""The path under which all records are counted."""
_MAX_KNOWN = 2_000
"""Beyond this many undeclared names, a topic uses names as data, and none counts as new."""

Time = tuple[int, int]
"""The Kafka timestamp in microseconds and the offset, by which the records of different partitions are ordered."""


class Lack(NamedTuple):
    """A record without a field. `others` has its undeclared fields by digest; a private pipeline's have no name."""

    time: Time
    partition: int
    others: dict[str, str]


@dataclass
class Findings:
    """What some records of one topic add to its history. Fields are identified by their declared paths."""

    first: dict[str, list[Time]] = field(default_factory=dict[str, list[Time]])
    """The first records that had each field."""
    lacks: dict[str, Lack] = field(default_factory=dict[str, Lack])
    nullable: set[str] = field(default_factory=set[str])
    seen: set[str] = field(default_factory=set[str])
    """Digests of the undeclared fields in a sample."""
    seen_before: set[str] = field(default_factory=set[str])
    """Those that preceded every record in which a task suspected a rename."""
    initial: dict[str, Time] = field(default_factory=dict[str, Time])
    """Those of each task's first records, while the history has too few, with the time at which these records begin."""

    def add(self, other: Findings) -> None:
        for path, times in other.first.items():
            self.first[path] = sorted([*self.first.get(path, ()), *times])[:ENOUGH]
        for path, lack in other.lacks.items():
            self.lacks[path] = min(lack, self.lacks.get(path, lack), key=lambda each: each.time)
        for key, time in other.initial.items():
            self.initial[key] = min(time, self.initial.get(key, time))
        self.nullable |= other.nullable
        self.seen |= other.seen
        self.seen_before |= other.seen_before


@dataclass(frozen=True)
class History:
    """The fields of one topic's committed records."""

    counts: dict[str, int] = field(default_factory=dict[str, int])
    """The number of records that had each field, up to `ENOUGH`."""
    optional: set[str] = field(default_factory=set[str])
    nullable: set[str] = field(default_factory=set[str])
    """The fields that were sent as null, so that a null alone does not show that a record lacks them."""
    known: set[str] = field(default_factory=set[str])
    initial: set[str] = field(default_factory=set[str])
    """Digests of the undeclared fields of the first records."""

    @property
    def is_full(self) -> bool:
        return len(self.known) >= _MAX_KNOWN

    def renames(self, findings: Findings) -> dict[str, Lack]:
        """Return the renamed fields, each with the record that shows it and only its new fields."""
        result: dict[str, Lack] = {}
        initial = self._initial(findings)
        for path, lack in findings.lacks.items():
            earlier = self.counts.get(path, 0) + sum(time < lack.time for time in findings.first.get(path, ()))
            new = {key: name for key, name in lack.others.items() if key not in self.known | findings.seen_before}
            new = new or {key: name for key, name in lack.others.items() if key not in initial}
            if new and earlier >= ENOUGH and path not in self.optional and not self.is_full:
                result[path] = lack._replace(others=new)
        return result

    def extended(self, findings: Findings) -> History:
        counts = {path: min(self.counts.get(path, 0) + len(times), ENOUGH) for path, times in findings.first.items()}
        return History(
            self.counts | counts,
            self.optional.union(findings.lacks),
            self.nullable | findings.nullable,
            self.known.union(sorted(findings.seen - self.known)[: _MAX_KNOWN - len(self.known)]),
            self._initial(findings),
        )

    def _initial(self, findings: Findings) -> set[str]:
        times = sorted(findings.first.get(RECORDS, ()))[: ENOUGH - self.counts.get(RECORDS, 0)]
        keys = sorted(key for key, time in findings.initial.items() if times and time <= times[-1])
        return self.initial.union(keys[: _MAX_KNOWN - len(self.initial)])


def to_json(by_topic: Mapping[str, Findings] | Mapping[str, History]) -> dict[str, Any]:
    return msgspec.to_builtins(by_topic, order="deterministic")


def histories(stored: Mapping[str, Any] | None) -> dict[str, History]:
    return msgspec.convert(stored or {}, dict[str, History])


def merged(stored: Iterable[Mapping[str, Any]]) -> dict[str, Findings]:
    """Add up the stored findings of several tasks or slices, by topic."""
    total: dict[str, Findings] = {}
    for each in stored:
        for topic, findings in msgspec.convert(each, dict[str, Findings]).items():
            total.setdefault(topic, Findings()).add(findings)
    return total
