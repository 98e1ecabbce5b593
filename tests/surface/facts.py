"""The snapshot's format and its rules of compatibility.

A surface maps each item (a function, a flag, a JSON field) to facts about it. A recorded item and its facts must stay.
Restrictions are the opposite: an item may lose them, but a recorded item must not gain one.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

Surface = dict[str, set[str]]

SNAPSHOT = Path(__file__).with_name("snapshot")
RESTRICTIONS = ("requires ", "may be ")
"""Prefixes of facts that a user's program must satisfy or handle."""
_BOUND = re.compile(r"(requires \w+ ([<>])=?) ([-+.\de]+)")


def incompatibilities(recorded: Surface, current: Surface) -> Iterator[str]:
    """Describe each change that could break a program written against the recorded surface."""
    for item, facts in sorted(recorded.items()):
        if item not in current:
            yield f"{item}: removed"
            continue
        for fact in sorted(facts - current[item]):
            if not fact.startswith(RESTRICTIONS):
                yield f"{item}: no longer {fact}"
        for fact in sorted(current[item]):
            if fact.startswith(RESTRICTIONS) and not _is_recorded(fact, facts):
                yield f"{item}: now {fact}"


def _is_recorded(restriction: str, facts: set[str]) -> bool:
    """Whether a restriction is known already, or is a numeric bound no stricter than any recorded one."""
    bound = _BOUND.fullmatch(restriction)
    if bound is None:
        return restriction in facts
    limits = [float(old[3]) for old in map(_BOUND.fullmatch, facts) if old and old[1] == bound[1]]
    return bool(limits) and (float(bound[3]) >= max(limits) if bound[2] == "<" else float(bound[3]) <= min(limits))


def read(file: Path) -> Surface:
    return {item: set(facts) for item, facts in json.loads(file.read_text(encoding="utf-8")).items()}


def extend(file: Path, current: Surface) -> list[str]:
    """Add a surface to a snapshot file. If they are incompatible, return the reasons and write nothing."""
    recorded = read(file) if file.exists() else {}
    problems = list(incompatibilities(recorded, current))
    if not problems:
        # A lifted restriction is dropped, so that it cannot return.
        merged = {item: sorted(facts) for item, facts in sorted(current.items())}
        lines = ",\n".join(f"{json.dumps(item)}: {json.dumps(facts)}" for item, facts in merged.items())
        file.write_text(f"{{\n{lines}\n}}\n", encoding="utf-8")
    return problems
