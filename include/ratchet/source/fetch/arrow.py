"""Validates, decompresses and scans Kafka record batches into Arrow batches of bounded size."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, cast

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from ratchet.source.fetch import scanner as compiled
from ratchet.source.fetch.aborted import Aborted, committed
from ratchet.source.fetch.batches import APPENDED, CODEC, Frames
from ratchet.source.fetch.codec import Octets, Scratch, TooLarge, Undecodable
from ratchet.source.port import HEADER, HEADERS, SCHEMA, TIMESTAMP
from ratchet.spec.limits import exceeded

ROWS = 2**18
"""The record count at which an Arrow batch is emitted. A Kafka batch is never split."""
SIZE = 8 * 2**20
"""The same limit in decompressed bytes. Data that fits into the CPU cache is decoded about 1.5 times as fast."""
_MIN_RECORD_BYTES = 7
"""The size of an empty record."""
_SURROGATE = re.compile(rb"\xed[\xa0-\xbf][\x80-\xbf]?")

BatchEntry = tuple[int, ...]
"""A row of the batch table, whose columns `scanner` defines."""


class Decoder:
    """Builds Arrow batches with SCHEMA, reusing one decompression buffer."""

    def __init__(self, batch_bytes: int | None = None) -> None:
        self._limit = batch_bytes
        self._scratch = Scratch(limit=batch_bytes)

    def decode(
        self, frames: Frames, aborted: Aborted, lo: int, hi: int, source: int, partition: int
    ) -> Iterator[pa.RecordBatch]:
        """Yield the committed records with lo <= offset < hi, tagged with `source` and `partition`.

        No batch is empty. Raises BrokenBatch.
        """
        frames = frames.upto(hi)
        frames.check()
        selected = np.flatnonzero(committed(frames, aborted) & (frames.headers["count"] > 0) & (frames.ends > lo))
        headers, attributes = frames.headers[selected], frames.attributes[selected]
        appended = attributes & APPENDED > 0
        starts, ends = frames.payloads
        columns = (
            attributes & CODEC,
            starts[selected],
            ends[selected],
            headers["count"],
            frames.bases[selected],
            headers["last_delta"],
            np.where(appended, headers["max_timestamp"], headers["base_timestamp"]),
            appended,
        )
        rows = size = 0
        table: list[BatchEntry] = []
        self._scratch.clear()
        for entry in zip(*(column.tolist() for column in columns), strict=True):
            entry = self._decompressed(frames, entry)
            table.append(entry)
            rows += entry[compiled.COUNT]
            size += entry[compiled.END] - entry[compiled.START]
            if rows >= ROWS or size >= SIZE:
                yield from self._columns(frames, table, rows, size, lo, hi, source, partition)
                rows = size = 0
                table = []
                self._scratch.clear()
        if table:
            yield from self._columns(frames, table, rows, size, lo, hi, source, partition)

    def _decompressed(self, frames: Frames, entry: BatchEntry) -> BatchEntry:
        """Decompress a batch if necessary, and return its entry with the new location of its records."""
        codec, start, end, count, base, *rest = entry
        location = frames.place.topic, frames.place.partition, base
        if codec:
            try:
                start, end = self._scratch.add(codec, memoryview(frames.records)[start:end])
            except Undecodable as error:
                if self._limit and isinstance(error, TooLarge):
                    raise exceeded("batch_bytes", self._limit, *location) from None
                raise frames.place.broken(base, str(error)) from error
        elif self._limit and end - start > self._limit:
            raise exceeded("batch_bytes", self._limit, *location)
        if count > (end - start) // _MIN_RECORD_BYTES:
            raise frames.place.broken(base, f"{count} records cannot fit into {end - start} bytes")
        return codec, start, end, count, base, *rest

    def _columns(
        self,
        frames: Frames,
        table: list[BatchEntry],
        rows: int,
        size: int,
        lo: int,
        hi: int,
        source: int,
        partition: int,
    ) -> Iterator[pa.RecordBatch]:
        batches = np.array(table, np.int64)
        raw, scratch = frames.octets, self._scratch.content
        offsets, timestamps = np.empty(rows, np.int64), np.empty(rows, np.int64)
        key_ends, value_ends = np.empty(rows + 1, np.int32), np.empty(rows + 1, np.int32)
        header_ends = np.empty(rows + 1, np.int32)
        key_valid, value_valid = np.empty(rows, np.uint8), np.empty(rows, np.uint8)
        # Allocate for the worst case, because untouched pages use no memory.
        keys, values = np.empty(size, np.uint8), np.empty(size, np.uint8)
        columns = offsets, timestamps, key_ends, keys, key_valid, value_ends, values, value_valid, header_ends
        totals: tuple[int, ...] = compiled.walk(raw, scratch, batches, lo, hi, *columns)
        n, key_size, value_size, null_keys, null_values, headers, names_size, contents_size, fault, faulty_batch = (
            totals
        )
        if fault:
            raise frames.place.broken(int(batches[faulty_batch, compiled.BASE]), compiled.FAULTS[fault])
        if not n:
            return
        header_lists: pa.Array[Any] = pa.nulls(0 if headers else n, HEADERS)
        if headers:
            names, contents = np.empty(names_size, np.uint8), np.empty(contents_size, np.uint8)
            name_ends, content_ends = np.empty(headers + 1, np.int32), np.empty(headers + 1, np.int32)
            content_valid = np.empty(headers, np.uint8)
            filled = name_ends, names, content_ends, contents, content_valid
            nulls = int(compiled.headers_of(raw, scratch, batches, lo, hi, *filled))
            name = _text(_binary(headers, name_ends, names, names_size))
            content = _binary(headers, content_ends, contents, contents_size, content_valid, nulls)
            header_lists = _lists(n, header_ends, pa.StructArray.from_arrays([name, content], fields=list(HEADER)))
        yield pa.RecordBatch.from_arrays(
            [
                _numbers(pa.int16(), np.full(n, source, np.int16)),
                _numbers(pa.int32(), np.full(n, partition, np.int32)),
                _numbers(pa.int64(), offsets[:n]),
                _numbers(TIMESTAMP, timestamps[:n]),
                _binary(n, key_ends, keys, key_size, key_valid, null_keys),
                _binary(n, value_ends, values, value_size, value_valid, null_values),
                header_lists,
            ],
            schema=SCHEMA,
        )


def _numbers(kind: pa.DataType, values: npt.NDArray[Any]) -> pa.Array[Any]:
    """Wrap the values in an array. `pa.array` would import pandas, which takes a quarter of a second."""
    return pa.Array.from_buffers(kind, len(values), [None, _buffer(values)])


def _binary(
    n: int,
    ends: npt.NDArray[np.int32],
    data: Octets,
    size: int,
    valid: Octets | None = None,
    nulls: int = 0,
) -> pa.Array[Any]:
    """Wrap the buffers in a binary array, which has no nulls unless `valid` is given."""
    # A small slice would keep the whole buffer alive.
    part = data[:size] if 2 * size >= len(data) else data[:size].copy()
    buffers = [
        _bits(valid[:n]) if valid is not None and nulls else None,
        _buffer(ends[: n + 1]),
        _buffer(part),
    ]
    return pa.Array.from_buffers(pa.binary(), n, buffers, nulls)


def _lists(n: int, ends: npt.NDArray[np.int32], items: pa.Array[Any]) -> pa.Array[Any]:
    """Build a list array in which empty lists are null."""
    filled = np.diff(ends[: n + 1]) > 0
    buffers: list[pa.Buffer | None] = [_bits(filled), _buffer(ends[: n + 1])]
    nulls = n - int(filled.sum())
    return pa.Array.from_buffers(HEADERS, n, buffers, nulls, children=[items])


def _buffer(array: npt.NDArray[Any]) -> pa.Buffer:
    return pa.py_buffer(cast(Any, array))


def _bits(valid: npt.NDArray[np.uint8] | npt.NDArray[np.bool_]) -> pa.Buffer:
    return _buffer(np.packbits(valid, bitorder="little"))


def _text(names: pa.Array[Any]) -> pa.Array[Any]:
    """Decode a binary array to strings as Java does."""
    try:
        return names.cast(pa.string())
    except pa.ArrowInvalid:
        return pa.array([java_text(cast(bytes, name)) for name in names.to_pylist()], pa.string())


def java_text(data: bytes) -> str:
    """Decode UTF-8 as Java does: malformed bytes become U+FFFD, and an encoded surrogate becomes a single one."""
    return _SURROGATE.sub(b"\xff", data).decode("utf-8", "replace")
