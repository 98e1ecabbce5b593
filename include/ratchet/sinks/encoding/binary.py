"""Encodes Arrow batches for PostgreSQL's binary COPY."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.sinks.encoding.copy_rows import encode_rows
from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Time, Type, Uuid, is_document
from ratchet.values import byte_arrays as arrays

COPY_BEGINS, COPY_ENDS = b"PGCOPY\n\xff\r\n\x00" + bytes(8), b"\xff\xff"
"""The header and trailer of a binary COPY."""


def wire_batch(batch: pa.RecordBatch, columns: Sequence[Column]) -> pa.RecordBatch:
    """Convert UUIDs to their 16 bytes and times of day to microseconds."""
    for column in columns:
        index = batch.schema.get_field_index(column.name)
        array = _wire(column.type, batch.column(index))
        if array is not batch.column(index):
            batch = batch.set_column(index, column.name, array)
    return batch


def encode_batch(wired: pa.RecordBatch, columns: Sequence[Column]) -> bytes:
    """Return the tuples of a batch from `wire_batch`. Documents, which are text in Arrow, become jsonb."""
    return encode_rows(wired, {c.name for c in columns if is_document(c.type)})


def _wire(kind: Type, array: pa.Array) -> pa.Array:
    match kind:
        case Uuid():
            return arrays.from_hex(pc.replace_substring(array, "-", "").cast(pa.large_binary()))
        case Time():
            return pc.binary_replace_slice(array, 0, 0, "1970-01-01T").cast(pa.timestamp("us")).view(pa.time64("us"))
        case Array(Time() as element):
            offsets = np.append(0, np.cumsum(array.value_lengths().fill_null(0).to_numpy()))
            return pa.LargeListArray.from_arrays(offsets, _wire(element, array.flatten()), mask=array.is_null())
        case _:
            return array
