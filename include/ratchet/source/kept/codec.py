"""The stored format of a chunk of kept records. Every release must read all earlier versions.

Version 1 is the version byte and eleven sections. Each has its uncompressed and compressed size, and a zstd frame:

- the differences between successive offsets, and between successive timestamps, as int64;
- the number of headers of each record, as int32;
- for keys, values, header keys and header values: their lengths as int32, and then their bytes.

Integers are little-endian, and a length or count of -1 means null. Arrow IPC is not used, because it pads a sliced
buffer with the bytes of the next record, which would survive that record's erasure.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from ratchet.source.port import HEADER, HEADERS, SCHEMA, TIMESTAMP

VERSION = 1
_LEVEL = 1
_SIZES = struct.Struct("<II")
_INT32, _INT64 = np.dtype("<i4"), np.dtype("<i8")


def encode(records: pa.RecordBatch) -> bytes:
    """Encode records of one partition."""
    zstd = pa.Codec("zstd", _LEVEL)
    parts: list[Any] = [bytes([VERSION])]
    for section in map(pa.py_buffer, _sections(records)):
        frame = zstd.compress(section) if section.size else b""
        parts += [_SIZES.pack(section.size, len(frame)), frame]
    return b"".join(parts)


def decode(data: bytes, partition: int) -> pa.RecordBatch:
    """Decode a chunk whose checksum is right. Raises ValueError if it has an unknown version."""
    if data[0] != VERSION:
        raise ValueError(f"it has format version {data[0]}, which this release of ratchet does not know")
    sections = _decompress(data)
    offsets, timestamps = (np.frombuffer(next(sections), _INT64).cumsum() for _ in range(2))
    header_counts = next(sections)
    keys, values, *header_fields = (
        _array(kind, next(sections), [next(sections)]) for kind in (pa.binary(), pa.binary(), pa.string(), pa.binary())
    )
    headers = _array(HEADERS, header_counts, [], [pa.StructArray.from_arrays(header_fields, fields=list(HEADER))])
    positions = np.zeros(len(offsets), np.int16), np.full(len(offsets), partition, np.int32), offsets
    columns = [*(pa.array(each) for each in positions), pa.array(timestamps).view(TIMESTAMP), keys, values, headers]
    return pa.RecordBatch.from_arrays(columns, schema=SCHEMA)


def _sections(records: pa.RecordBatch) -> Iterator[Any]:
    for name in ("_offset", "_timestamp"):
        # A difference that overflows wraps around, and so does the sum that decodes it.
        yield np.diff(records.column(name).view(pa.int64()).to_numpy(), prepend=0).astype(_INT64, copy=False)
    headers: Any = records.column("_headers")
    yield _lengths(headers)
    for column in (records.column("_key"), records.column("_value"), *headers.flatten().flatten()):
        yield _lengths(column)
        # A null may have bytes in the data buffer.
        present: Any = column.drop_null()
        bounds = _bounds(present)
        yield present.buffers()[2][bounds[0] : bounds[-1]] if bounds[0] < bounds[-1] else b""


def _bounds(column: Any) -> NDArray[np.int32]:
    """Return the offsets of a binary or list array."""
    if not len(column):
        return np.zeros(1, np.int32)
    return np.frombuffer(column.buffers()[1], np.int32, len(column) + 1, column.offset * 4)


def _lengths(column: Any) -> NDArray[Any]:
    if column.null_count == len(column):
        return np.full(len(column), -1, _INT32)
    lengths = np.diff(_bounds(column)).astype(_INT32, copy=False)
    if column.null_count:
        lengths[column.is_null().to_numpy(zero_copy_only=False)] = -1
    return lengths


def _decompress(data: bytes) -> Iterator[pa.Buffer]:
    zstd, position = pa.Codec("zstd"), 1
    while position < len(data):
        size, stored = _SIZES.unpack_from(data, position)
        position += _SIZES.size + stored
        yield zstd.decompress(memoryview(data)[position - stored : position], size) if size else pa.py_buffer(b"")


def _array(kind: pa.DataType, stored_lengths: pa.Buffer, data: list[pa.Buffer], children: Any = None) -> pa.Array[Any]:
    """Build a binary array from its `data`, or a list array from its `children`."""
    lengths = np.frombuffer(stored_lengths, _INT32)
    is_valid, bounds = lengths >= 0, np.zeros(len(lengths) + 1, np.int32)
    if is_valid.any():
        np.maximum(lengths, 0).cumsum(out=bounds[1:])
    validity = None if is_valid.all() else pa.py_buffer(np.packbits(is_valid, bitorder="little").data)
    buffers: list[Any] = [validity, pa.py_buffer(bounds.data), *data]
    return pa.Array.from_buffers(kind, len(lengths), buffers, children=children)
