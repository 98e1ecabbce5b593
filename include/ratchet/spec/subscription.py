"""The topics that a spec subscribes to, by name or by pattern."""

from __future__ import annotations

import re
from dataclasses import dataclass

MARKS = "ratchet_marks"
"""The topic that stores the commit markers of Kafka destinations. Patterns never match it."""


def check_pattern(pattern: str | None) -> str | None:
    """Raise ValueError if a pattern for topic names is invalid or empty."""
    try:
        re.compile(pattern or "")
    except re.error as error:
        raise ValueError(f"{pattern!r} is not a valid regular expression: {error}") from None
    if pattern == "":
        raise ValueError("the pattern is empty. Use a regular expression that matches whole names, such as orders-.*")
    return pattern


@dataclass(frozen=True)
class Subscription:
    """Names of topics, or a regular expression that matches whole names. With both, topics may be missing."""

    names: tuple[str, ...] = ()
    pattern: str | None = None
    compacted: bool = False
    """Whether the spec declares the topics as compacted."""

    def wants(self, name: str) -> bool:
        """Whether the topic is subscribed. Patterns exclude Kafka's internal topics and the commit marker topic."""
        if self.names or self.pattern is None:
            return name in self.names
        return not name.startswith("__") and name != MARKS and re.fullmatch(self.pattern, name) is not None

    @property
    def title(self) -> str:
        """The names or the pattern, for messages."""
        return ", ".join(self.names) or str(self.pattern)
