"""The values that describe kept records. `ratchet.ledger.records.kept` stores them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from datetime import datetime
from typing import Any, NamedTuple

_MODULUS = 2**63


class Entry(NamedTuple):
    """Describes a chunk, whose records come from one partition. Entries sort in source order."""

    partition: int
    first_offset: int
    writer: int
    last_offset: int
    records: int
    checksum: int
    bytes: int


Chunk = tuple[Entry, bytes]


@dataclass(frozen=True)
class Contents:
    """The totals of some chunks, as a vote or a manifest states them. They can be added."""

    writers: tuple[int, ...] = ()
    records: int = 0
    bytes: int = 0
    checksum: int = 0

    @classmethod
    def of(cls, entry: Entry) -> Contents:
        checksum = entry.checksum + entry.partition + entry.first_offset + entry.last_offset
        return cls((entry.writer,), entry.records, entry.bytes, checksum % _MODULUS)

    def __add__(self, other: Contents) -> Contents:
        writers, checksum = tuple(sorted({*self.writers, *other.writers})), (self.checksum + other.checksum) % _MODULUS
        return Contents(writers, self.records + other.records, self.bytes + other.bytes, checksum)

    def to_json(self) -> dict[str, Any]:
        return asdict(self) | {"writers": list(self.writers), "checksum": str(self.checksum)}

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> Contents:
        return cls(tuple(stored["writers"]), stored["records"], stored["bytes"], int(stored["checksum"]))


@dataclass(frozen=True)
class Manifest:
    """The kept records of a transaction. The ledger sets `kept_at`."""

    pipeline: str
    txid: int
    contents: Contents
    kept_at: datetime | None = None
