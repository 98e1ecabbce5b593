"""The refusal and the skips that the ledger stores with a destination."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field
from datetime import datetime
from typing import Any


@dataclass(frozen=True)
class RowReference:
    """One row, or one version of a key.

    `id` is the value for `ratchet skip-row --row`. A deletion has no `txid`. Deletions and aggregates have no source
    record. `key` is null for an Append and in a private pipeline, and long values in it are shortened.
    """

    id: str
    txid: int | None
    topic: str | None
    partition: int | None
    offset: int | None
    n: int | None
    key: dict[str, str] | None

    def __str__(self) -> str:
        subject = "the deletion" if self.txid is None else f"row {self.n}" if self.n else "the row"
        key = ", ".join(f"{name}={value!r}" for name, value in (self.key or {}).items())
        parts = [
            subject,
            f"of key {key}" if key else self.id if self.offset is None else "",
            "" if self.offset is None else f"from {self.topic}-{self.partition} offset {self.offset}",
            "" if self.txid is None else f"in transaction {self.txid}",
        ]
        return " ".join(filter(None, parts))


@dataclass(frozen=True)
class Refusal:
    """Why a destination does not accept a committed transaction. `row` is null if no single row was identified.

    `notified` has the result of each call of an `on_halt` callback: an error message, or null for success.
    """

    since: datetime
    txid: int
    code: str
    error: str
    row: RowReference | None
    notified: dict[str, list[str | None]] = field(default_factory=dict[str, list[str | None]])

    def to_json(self) -> dict[str, Any]:
        return {**asdict(self), "since": self.since.isoformat()}

    @classmethod
    def from_json(cls, stored: dict[str, Any]) -> Refusal:
        row = RowReference(**stored["row"]) if stored["row"] else None
        since = datetime.fromisoformat(stored["since"])
        return cls(since, stored["txid"], stored["code"], stored["error"], row, stored["notified"])


@dataclass(frozen=True)
class Skip:
    """A row that is excluded from one destination's deliveries."""

    row: str
    """The row's id."""
    step: int
    """The pipeline's last commit sequence number when the row was skipped."""
    audit_txid: int
    """The transaction whose history has the audit entry."""
