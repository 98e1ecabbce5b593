"""Encodes Arrow batches for PostgreSQL's binary COPY with pgpq."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import time
from uuid import UUID

import pyarrow as pa
from pgpq import ArrowToPostgresBinaryEncoder
from pgpq.encoders import StringEncoderBuilder
from pgpq.schema import Jsonb

from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Time, Type, Uuid, is_document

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


def encoder_of(schema: pa.Schema, columns: Sequence[Column]) -> ArrowToPostgresBinaryEncoder:
    """Return an encoder for this schema that writes documents, which are text in Arrow, as jsonb."""
    documents = {c.name for c in columns if is_document(c.type)}
    builders = {
        field.name: StringEncoderBuilder.new_with_output(field, Jsonb())
        if field.name in documents
        else ArrowToPostgresBinaryEncoder.infer_encoder(field)
        for field in schema
    }
    return ArrowToPostgresBinaryEncoder.new_with_encoders(schema, builders)


def _wire(kind: Type, array: pa.Array) -> pa.Array:
    match kind:
        case Uuid():
            return pa.array([None if u is None else UUID(u).bytes for u in array.to_pylist()], pa.binary())
        case Time():
            return pa.array(map(_time, array.to_pylist()), pa.time64("us"))
        case Array(Time()):
            lists = [None if texts is None else list(map(_time, texts)) for texts in array.to_pylist()]
            return pa.array(lists, pa.list_(pa.time64("us")))
        case _:
            return array


def _time(text: str | None) -> time | None:
    return None if text is None else time.fromisoformat(text)
