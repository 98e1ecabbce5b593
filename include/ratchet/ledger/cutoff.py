"""The time before which a transaction's records are late."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

LATE = "late for a closed period"
"""Begins the error of a late record. `release --late` finds stored dead letters by this text, so it cannot change."""


@dataclass(frozen=True)
class Cutoff:
    """A record is late if its `column` is before `time`."""

    column: str
    time: datetime

    @classmethod
    def from_json(cls, stored: Mapping[str, str] | None) -> Cutoff | None:
        return cls(stored["column"], datetime.fromisoformat(stored["time"])) if stored else None

    def to_json(self) -> dict[str, str]:
        return {"column": self.column, "time": self.time.astimezone(UTC).isoformat()}

    @property
    def error(self) -> str:
        """The reason in a late record's dead letter, which contains none of its values."""
        return f"{LATE}: column {self.column} is before {self.time.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"
