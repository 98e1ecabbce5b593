"""Reads a Parquet file with bounded memory, whatever the size of its rows and row groups."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pyarrow as pa
import pyarrow.parquet as pq

from ratchet.destinations.reader import BATCH_BYTES

_MAX_ROWS = 16_384


def open_parquet(source: object) -> pq.ParquetFile:
    """Open a file object without reading ahead."""
    return pq.ParquetFile(source, buffer_size=1 << 20, pre_buffer=False, coerce_int96_timestamp_unit="us")


def read_batches(file: pq.ParquetFile, names: Sequence[str]) -> Iterator[pa.RecordBatch]:
    """Yield those of the columns that the file has."""
    for number in range(file.num_row_groups):
        group = file.metadata.row_group(number)
        rows = min(_MAX_ROWS, 1 + group.num_rows * BATCH_BYTES // max(group.total_byte_size, 1))
        yield from file.iter_batches(rows, [number], list(names), use_threads=False)
