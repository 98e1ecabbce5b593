"""The limits that a transaction's rows are checked against, as the ledger stores them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any


@dataclass(frozen=True)
class RowLimit:
    """A stored rule of a sink, or of one of its destinations."""

    sink: str
    destination: str | None
    rule: Mapping[str, Any]

    @property
    def holder(self) -> str:
        return f"destination {self.destination}" if self.destination else f"sink {self.sink!r}"


@dataclass(frozen=True)
class RowLimits:
    """The checks of one epoch."""

    alternatives: tuple[tuple[RowLimit, ...], ...]
    """A record must pass one of these sets. A replay has several if releases committed rows under other limits."""
    dead_letter: bool = False
    """Whether a record that fails becomes a dead letter. Otherwise its slice votes no."""
    filters: tuple[str, ...] = ()
    """In a recomputation, each later set applies only to errors that contain its text, as its release did."""

    def to_json(self) -> dict[str, Any]:
        alternatives = [[asdict(limit) for limit in limits] for limits in self.alternatives]
        return {"alternatives": alternatives, "dead_letter": self.dead_letter}

    @classmethod
    def from_json(cls, stored: Mapping[str, Any] | None) -> RowLimits:
        """Restore the checks of an epoch. One that an older release processed has none."""
        if stored is None:
            return cls(((),))
        alternatives = tuple(tuple(RowLimit(**limit) for limit in limits) for limits in stored["alternatives"])
        return cls(alternatives, stored["dead_letter"])


UNCHECKED = RowLimits.from_json(None)
