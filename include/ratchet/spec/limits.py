"""The size limits of a topic's input."""

from __future__ import annotations

from pydantic import Field

from ratchet.errors import LimitExceeded
from ratchet.spec.declaration import Declaration

DEFAULT_BATCH_BYTES = 128 * 2**20


class Limits(Declaration, frozen=True):
    """The largest input that a new transaction reads. Larger input fails the run; see [Limits](limits.md)."""

    batch_bytes: int = Field(default=DEFAULT_BATCH_BYTES, ge=1, le=2**30)
    """The size of one Kafka record batch after decompression."""
    record_bytes: int = Field(default=32 * 2**20, ge=1, le=2**30)
    """The size of one record's key, value and headers together."""
    rows_per_record: int = Field(default=2**20, ge=1, le=2**30)
    """The number of rows that one record decodes to."""
    repeated_bytes: int = Field(default=512 * 2**20, ge=1, le=2**31 - 1)
    """The total size of the copies of a record in its rows, if it has several."""
    columns: int = Field(default=10_000, ge=1)
    """The number of declared columns of the key and value together."""
    nesting: int = Field(default=500, ge=1)
    """The number of levels of arrays and objects in one column's value."""


_PROBLEMS = {
    "batch_bytes": "the record batch has more than {:,} bytes when decompressed",
    "record_bytes": "the record has more than {:,} bytes",
    "rows_per_record": "the record has more than {:,} rows",
    "repeated_bytes": "the copies of the record in its rows would take more than {:,} bytes",
    "columns": "the spec declares more than {:,} columns for the record",
    "nesting": "a column of the record is nested more than {:,} levels deep",
}


def exceeded(setting: str, limit: int, topic: str, partition: int, offset: int) -> LimitExceeded:
    """Return the error for input beyond a field of `Limits`."""
    return LimitExceeded(
        f"{topic}-{partition} offset {offset}: {_PROBLEMS[setting].format(limit)}. "
        f"To read it, raise Topic(limits=Limits({setting}=…))"
    )
