"""Encodes Arrow batches for PostgreSQL's binary COPY, with pgpq where it is installed."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import time
from typing import Protocol
from uuid import UUID

import pyarrow as pa

from ratchet.sinks.encoding.copy_rows import encode_rows
from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Time, Type, Uuid, is_document

try:
    import pgpq.encoders
    import pgpq.schema
except ModuleNotFoundError:
    # It has no wheel for ARM Linux.
    pgpq = None

COPY_BEGINS, COPY_ENDS = b"PGCOPY\n\xff\r\n\x00" + bytes(8), b"\xff\xff"
"""The header and trailer of a binary COPY."""


class Encoder(Protocol):
    """Returns the bytes of one COPY. It may hold back rows until `finish`."""

    def write_header(self) -> bytes: ...
    def write_batch(self, batch: pa.RecordBatch, /) -> bytes: ...
    def finish(self) -> bytes: ...


@dataclass(frozen=True)
class PortableEncoder:
    """Stores the same values as pgpq, more slowly."""

    documents: Collection[str]

    def write_header(self) -> bytes:
        return COPY_BEGINS

    def write_batch(self, batch: pa.RecordBatch, /) -> bytes:
        return encode_rows(batch, self.documents)

    def finish(self) -> bytes:
        return COPY_ENDS


def wire_batch(batch: pa.RecordBatch, columns: Sequence[Column]) -> pa.RecordBatch:
    """Convert UUIDs to their 16 bytes and times of day to microseconds."""
    for column in columns:
        index = batch.schema.get_field_index(column.name)
        array = _wire(column.type, batch.column(index))
        if array is not batch.column(index):
            batch = batch.set_column(index, column.name, array)
    return batch


def encoder_of(schema: pa.Schema, columns: Sequence[Column]) -> Encoder:
    """Return an encoder for this schema that writes documents, which are text in Arrow, as jsonb."""
    documents = {c.name for c in columns if is_document(c.type)}
    if pgpq is None:
        return PortableEncoder(documents)
    builders = {
        field.name: pgpq.encoders.StringEncoderBuilder.new_with_output(field, pgpq.schema.Jsonb())
        if field.name in documents
        else pgpq.ArrowToPostgresBinaryEncoder.infer_encoder(field)
        for field in schema
    }
    return pgpq.ArrowToPostgresBinaryEncoder.new_with_encoders(schema, builders)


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
