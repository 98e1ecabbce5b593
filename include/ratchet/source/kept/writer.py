"""Cuts records into chunks and stores them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from zlib import crc32

import numpy as np
import pyarrow as pa
from sqlalchemy import Connection

from ratchet.ledger import writers
from ratchet.ledger.records import kept
from ratchet.ledger.records.manifest import Chunk, Contents, Entry, Manifest
from ratchet.source.kept import codec, reader
from ratchet.source.port import SCHEMA

CHUNK_BYTES = 2 * 2**20
"""The uncompressed size of a full chunk."""


class ChunkWriter:
    """Encodes batches, and passes the chunks to `store`. It buffers less than one full chunk.

    Batches may mix partitions, but offsets must ascend within each. They need no `_source` column.
    """

    def __init__(self, store: Callable[[Sequence[Chunk]], None]) -> None:
        self.number = writers.new_number()
        self._store = store
        self._contents = Contents()
        self._pending: list[pa.RecordBatch] = []
        self._pending_bytes = 0

    def write(self, records: pa.RecordBatch) -> None:
        if records.num_rows:
            self._pending.append(_conform(records))
            self._pending_bytes += records.get_total_buffer_size()
            if self._pending_bytes >= CHUNK_BYTES // 2:
                self._flush()

    def finish(self) -> Contents:
        """Store the remaining records, and return the totals."""
        self._flush()
        return self._contents

    def _flush(self) -> None:
        pending, self._pending, self._pending_bytes = self._pending, [], 0
        if chunks := [_chunk(records, self.number) for records in _pieces(pending)]:
            self._store(chunks)
            self._contents = sum((Contents.of(entry) for entry, _ in chunks), self._contents)


def write(conn: Connection, pipeline: str, txid: int, batches: Iterable[pa.RecordBatch]) -> Manifest:
    """Store all records of a transaction. Pass the result to `kept.insert_manifest` before committing."""
    writer = ChunkWriter(lambda chunks: kept.store(conn, pipeline, txid, chunks))
    for batch in batches:
        writer.write(batch)
    return Manifest(pipeline, txid, writer.finish())


def rewrite(conn: Connection, manifest: Manifest, remaining: Callable[[pa.RecordBatch], pa.RecordBatch]) -> Manifest:
    """Reduce each chunk to the records that `remaining` returns for it, and update the manifest.

    The caller holds the pipeline's lock. Raises KeptRecordsDamaged.
    """
    contents = Contents()
    for entry, records in reader.chunks(conn, manifest):
        rest = remaining(records)
        if rest.num_rows == records.num_rows:
            contents += Contents.of(entry)
            continue
        kept.discard_chunk(conn, manifest, entry)
        if rest.num_rows:
            chunk = _chunk(rest, entry.writer)
            kept.store(conn, manifest.pipeline, manifest.txid, [chunk])
            contents += Contents.of(chunk[0])
    updated = replace(manifest, contents=contents)
    kept.replace_manifest(conn, updated)
    return updated


def _conform(records: pa.RecordBatch) -> pa.RecordBatch:
    """Give a batch from Spark's Kafka source the columnar reader's schema."""
    if records.schema == SCHEMA:
        return records
    columns = [records.column(field.name).cast(field.type) for field in SCHEMA.remove(0)]
    return pa.RecordBatch.from_arrays([pa.array(np.zeros(len(records), np.int16)), *columns], schema=SCHEMA)


def _pieces(batches: Sequence[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Regroup records into pieces of one partition and about CHUNK_BYTES at most."""
    runs: dict[int, list[pa.RecordBatch]] = {}
    for batch in batches:
        partitions = batch.column("_partition").to_numpy()
        for start, end in pairwise([0, *(np.flatnonzero(np.diff(partitions)) + 1).tolist(), len(batch)]):
            runs.setdefault(int(partitions[start]), []).append(batch.slice(start, end - start))
    for parts in runs.values():
        records = pa.concat_batches(parts) if len(parts) > 1 else parts[0]
        rows = -(-len(records) // (records.nbytes // CHUNK_BYTES + 1))
        yield from (records.slice(start, rows) for start in range(0, len(records), rows))


def _chunk(records: pa.RecordBatch, writer: int) -> Chunk:
    partition, offsets = records.column("_partition")[0].as_py(), records.column("_offset").to_numpy()
    if (offsets[1:] <= offsets[:-1]).any():
        raise ValueError(f"the offsets of partition {partition} do not ascend")
    data = codec.encode(records)
    return Entry(partition, int(offsets[0]), writer, int(offsets[-1]), len(records), crc32(data), len(data)), data
