"""Reads kept records, one chunk at a time, and checks them against their manifest.

Read the manifest and its chunks in one `Ledger.snapshot()`, or under the pipeline's lock. Otherwise a concurrent
erasure or expiry looks like damage. All functions raise KeptRecordsDamaged.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from zlib import crc32

import pyarrow as pa
from psycopg.errors import DataCorrupted
from sqlalchemy import Connection

from ratchet.errors import KeptRecordsDamaged
from ratchet.ledger.records import kept
from ratchet.ledger.records.manifest import Entry, Manifest
from ratchet.ledger.work import OffsetRange, counted
from ratchet.source.kept import codec


def read(
    conn: Connection,
    manifest: Manifest,
    ranges: Sequence[OffsetRange] | None = None,
    part: Sequence[OffsetRange] | None = None,
) -> Iterator[pa.RecordBatch]:
    """Yield all records, or those in `ranges`, by partition and offset. They have `port.SCHEMA`, with `_source` 0.

    Tasks that divide `ranges` each pass their `part`. A chunk belongs to the part in which it begins, so it is read
    only once.
    """
    if ranges is None:
        yield from (records for _, records in chunks(conn, manifest))
        return
    check_totals(conn, manifest)
    wanted, owned = _by_partition(ranges), _by_partition(ranges if part is None else part)
    for entry in kept.entries(conn, manifest, list(owned)):
        overlaps = [
            (max(r.from_offset, entry.first_offset), r.until_offset)
            for r in wanted[entry.partition]
            if r.from_offset <= entry.last_offset and entry.first_offset < r.until_offset
        ]
        if overlaps and any(r.from_offset <= overlaps[0][0] < r.until_offset for r in owned[entry.partition]):
            records = _records(conn, manifest, entry)
            bounds = records.column("_offset").to_numpy().searchsorted(overlaps)
            yield from (records.slice(start, end - start) for start, end in bounds if start < end)


def chunks(conn: Connection, manifest: Manifest) -> Iterator[tuple[Entry, pa.RecordBatch]]:
    """Yield every chunk's entry and records."""
    check_totals(conn, manifest)
    for entry in kept.entries(conn, manifest):
        yield entry, _records(conn, manifest, entry)


def check(conn: Connection, manifest: Manifest) -> None:
    """Check that every chunk is present and has its checksum, without decompressing it."""
    check_totals(conn, manifest)
    for entry in kept.entries(conn, manifest):
        _data(conn, manifest, entry)


def check_totals(conn: Connection, manifest: Manifest) -> None:
    """Check that every chunk is present, without reading its data."""
    expected = manifest.contents
    actual = kept.stored(conn, manifest.pipeline, manifest.txid, expected.writers)
    if actual.records < expected.records:
        missing = f"{expected.records - actual.records:,} of {counted(expected.records, 'record')}"
        raise _damaged(manifest, f"chunks with {missing} are missing")
    if actual != expected:
        raise _damaged(manifest, "the chunks do not match the manifest")


def _by_partition(ranges: Sequence[OffsetRange]) -> dict[int, list[OffsetRange]]:
    result: dict[int, list[OffsetRange]] = {}
    for r in sorted(filter(len, ranges)):
        result.setdefault(r.partition, []).append(r)
    return result


def _data(conn: Connection, manifest: Manifest, entry: Entry) -> bytes:
    try:
        data = kept.read(conn, manifest, entry)
    except DataCorrupted as error:
        raise _damaged(manifest, f"{_name(entry)} is unreadable: {error.diag.message_primary}") from error
    if data is None or crc32(data) != entry.checksum:
        raise _damaged(manifest, f"{_name(entry)} {'is missing' if data is None else 'has a wrong checksum'}")
    return data


def _records(conn: Connection, manifest: Manifest, entry: Entry) -> pa.RecordBatch:
    data = _data(conn, manifest, entry)
    try:
        return codec.decode(data, entry.partition)
    except ValueError as error:
        raise _damaged(manifest, f"{_name(entry)} cannot be decoded: {error}") from error


def _name(entry: Entry) -> str:
    return f"the chunk of partition {entry.partition}, offsets {entry.first_offset} to {entry.last_offset},"


def _damaged(manifest: Manifest, problem: str) -> KeptRecordsDamaged:
    return KeptRecordsDamaged(
        f"{manifest.pipeline}: the kept records of transaction {manifest.txid} are damaged: {problem}. Restore that "
        "transaction's rows of ratchet.kept_chunks from a backup."
    )
