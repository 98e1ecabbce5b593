"""Concatenates small record batches, because each batch has a fixed cost in the decoder, transform and writer."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import pyarrow as pa

TARGET_BYTES = 2 * 2**20
"""The size limit of a concatenated batch. Beyond it, copying costs more than it saves."""


def coalesce(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Yield the same rows in the same order. A large batch passes through at once, without a copy."""
    pending: list[pa.RecordBatch] = []
    size = 0
    for batch in batches:
        batch_size = batch.get_total_buffer_size()
        if size + batch_size > TARGET_BYTES and pending:
            yield pa.concat_batches(pending)
            pending, size = [], 0
        if batch_size > TARGET_BYTES:
            yield batch
        else:
            pending.append(batch)
            size += batch_size
    if pending:
        yield pa.concat_batches(pending)
