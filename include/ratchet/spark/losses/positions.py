"""Selects the rows of a batch by the positions of their records."""

from __future__ import annotations

from collections.abc import Collection, Iterator

import pyarrow as pa

Position = tuple[int, int]
"""A record's partition and offset."""


def positions_of(batch: pa.RecordBatch) -> Iterator[Position]:
    return zip(batch.column("_partition").to_pylist(), batch.column("_offset").to_pylist(), strict=True)


def rows_at(batch: pa.RecordBatch, positions: Collection[Position]) -> pa.RecordBatch:
    if not positions:
        return batch[:0]
    return batch.filter(pa.array([at in positions for at in positions_of(batch)], pa.bool_()))
