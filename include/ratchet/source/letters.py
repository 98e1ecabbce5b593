"""Reads dead letters from the ledger as source records, for a release."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
from sqlalchemy import Connection, select

from ratchet.ledger import letters
from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import dead_letter_deltas
from ratchet.ledger.work import OffsetRange, SliceWork
from ratchet.source.port import HEADERS, TIMESTAMP

SCHEMA = pa.schema(
    {
        "_partition": pa.int32(),
        "_offset": pa.int64(),
        "_timestamp": TIMESTAMP,
        "_key": pa.binary(),
        "_value": pa.binary(),
        "_headers": HEADERS,
    }
)
"""The schema of a record. `_timestamp` is null if the original was out of range."""
_ROWS, _BYTES = 10_000, 8 * 2**20
"""A batch ends once it reaches either limit."""
_FETCH_ROWS = 100
"""The number of records per database fetch. It is small because each may be a megabyte."""


@dataclass(frozen=True)
class Letters:
    """The dead letters of a committed transaction whose errors contain a string. Pickled for Spark's workers."""

    ledger_url: str
    pipeline: str
    txid: int
    errors: str

    def __repr__(self) -> str:
        # The URL holds a password, and Spark may print a plan.
        return f"Letters({self.pipeline}, {self.txid})"

    def read(self, ranges: Sequence[OffsetRange]) -> Iterator[pa.RecordBatch]:
        """Yield the dead letters in these ranges, ordered by partition and offset. Raises LedgerUnreachable."""
        with Ledger(self.ledger_url, name="ratchet letters") as ledger, ledger.snapshot() as conn:
            yield from self.read_from(conn, ranges)

    def read_from(self, conn: Connection, ranges: Sequence[OffsetRange]) -> Iterator[pa.RecordBatch]:
        """Like `read`, on the caller's connection."""
        c = dead_letter_deltas.c
        query = select(c._partition, c._offset, c.timestamp, c.key, c.value, c.headers)
        query = query.where(*letters.taken(self.pipeline, self.txid, self.errors), letters.within(ranges))
        result = conn.execute(query.order_by(c._partition, c._offset), execution_options={"yield_per": _FETCH_ROWS})
        buffered: list[tuple[Any, ...]] = []
        size = 0
        for row in result:
            buffered.append((*row[:5], _headers(row.headers)))
            size += sum(len(cell) for cell in row[3:] if cell is not None)
            if len(buffered) == _ROWS or size >= _BYTES:
                yield _batch(buffered)
                buffered, size = [], 0
        if buffered:
            yield _batch(buffered)


def letters_of(work: SliceWork, ledger_url: str) -> Letters | None:
    """Return the source of a release's slice, or None if the slice is read from Kafka."""
    if work.releases is None:
        return None
    return Letters(ledger_url, work.token.pipeline, work.token.txid, work.releases)


def _batch(rows: Sequence[Sequence[Any]]) -> pa.RecordBatch:
    columns = zip(*rows, strict=True)
    arrays = [pa.array(column, kind) for column, kind in zip(columns, SCHEMA.types, strict=True)]
    return pa.RecordBatch.from_arrays(arrays, schema=SCHEMA)


def _headers(stored: str | None) -> list[dict[str, Any]] | None:
    """Decode the stored headers of a dead letter."""
    if stored is None:
        return None
    return [{"key": key, "value": value} for key, value in letters.headers(json.loads(stored))]
