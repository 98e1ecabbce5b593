"""The row count and checksum of each transaction among rows that are read back from a destination."""

# pyarrow generates its compute functions at import time.
# pyright: reportAttributeAccessIssue=false

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

import pyarrow as pa
import pyarrow.compute as pc

from ratchet.errors import TransformError
from ratchet.sinks.checksum import MODULUS, batch_checksum
from ratchet.sinks.forms import in_one_form
from ratchet.sinks.port import Sink, Voted
from ratchet.sinks.types import POSITION, TXID
from ratchet.spec.columns import Column
from ratchet.values.arrow import arrow_schema

Sums = tuple[int, int | None]
"""A row count and a checksum, which is None if a column is missing or has another type."""
_PROGRESS_ROWS = 1_000_000


def sums_by_txid(
    sink: Sink,
    votes: Mapping[int, Voted],
    batches: Iterable[pa.RecordBatch],
    since: int,
    progress: Callable[[int], None],
) -> dict[int, Sums]:
    """Sum the rows of transactions from `since` on, each with the columns that its vote records."""
    sums: dict[int, Sums] = {}
    read = 0
    for batch in batches:
        read += len(batch)
        if read % _PROGRESS_ROWS < len(batch):
            progress(read)
        # Rows that users inserted have no txid.
        batch = batch.filter(pc.greater_equal(batch.column(TXID.name), since))
        counts = {count["values"]: count["counts"] for count in batch.column(TXID.name).value_counts().to_pylist()}
        if len(counts) > 1:
            batch = batch.sort_by(TXID.name)
        start = 0
        for txid, count in sorted(counts.items()):
            columns = votes[txid].columns if txid in votes else None
            added = _checksum(sink.name, (*(columns or sink.declared), *POSITION), batch.slice(start, count))
            rows, checksum = sums.get(txid, (0, 0))
            sums[txid] = rows + count, None if checksum is None or added is None else (checksum + added) % MODULUS
            start += count
    return sums


def _checksum(sink: str, columns: tuple[Column, ...], batch: pa.RecordBatch) -> int | None:
    types = arrow_schema(columns)
    try:
        rows = in_one_form(sink, pa.Table.from_batches([batch.select(types.names)]).cast(types), columns)
    except (KeyError, pa.ArrowException, TransformError):
        return None
    return sum(batch_checksum(columns, part) for part in rows.combine_chunks().to_batches())
