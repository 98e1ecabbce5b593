"""A compiled scanner for the records of decompressed batches. Importing it loads or compiles machine code.

A record of message format 2 has a varint length, attributes, varint timestamp and offset deltas, and then a key, a
value and headers, each with a varint length.
"""

from __future__ import annotations

from typing import Any

import numba
import numba.extending
import numpy as np
from numba.core import cgutils as _cgutils  # pyright: ignore

from ratchet.values.compiled import compiled

CODEC, START, END, COUNT, BASE, LAST_DELTA, TIMESTAMP, APPENDED = range(8)
"""The columns of the batch table: the location and count of a batch's records, and the bases of their deltas.

A batch with a CODEC is in the scratch buffer, and any other is in the fetched data. With APPENDED (LogAppendTime),
every record has the batch's TIMESTAMP.
"""

FAULTS = {
    1: "invalid record length",
    2: "invalid record timestamp",
    3: "a record offset is out of order or outside the batch",
    4: "invalid key length",
    5: "invalid value length",
    6: "invalid record headers",
    7: "a record does not match its declared length",
    8: "unexpected data after the last record",
}

# numba is untyped, and ignores the annotations of the functions that it compiles.
types: Any = numba.types
cgutils: Any = _cgutils
intrinsic: Any = numba.extending.intrinsic

_MAX_MILLIS = (2**63 - 1) // 1000
_LATEST = 2**63 - 1
_BYTES = types.Array(types.uint8, 1, "C", readonly=True)
_TABLE = types.Array(types.int64, 2, "C")
_U8, _I32, _I64 = types.uint8[::1], types.int32[::1], types.int64[::1]


@intrinsic
def _copy(typingctx: Any, into: Any, at: Any, source: Any, start: Any, length: Any) -> Any:
    """into[at:at+length] = source[start:start+length], as one memcpy."""

    def emit(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        target_array = context.make_array(signature.args[0])(context, builder, arguments[0])
        source_array = context.make_array(signature.args[2])(context, builder, arguments[2])
        if context.enable_boundscheck:
            # NUMBA_BOUNDSCHECK does not cover a raw memcpy by itself.
            for array, first in ((target_array, arguments[1]), (source_array, arguments[3])):
                past_end = builder.add(array.nitems, array.nitems.type(1))
                for index in (first, arguments[4], builder.add(first, arguments[4])):
                    cgutils.do_boundscheck(context, builder, index, past_end)
        target = builder.gep(target_array.data, [arguments[1]])
        cgutils.raw_memcpy(builder, target, builder.gep(source_array.data, [arguments[3]]), arguments[4], 1)
        return context.get_dummy_value()

    return types.void(into, at, source, start, length), emit


@compiled(types.UniTuple(types.int64, 2)(_BYTES, types.int64, types.int64, types.int64), _nrt=False, forceinline=True)
def _varint(data: Any, at: Any, end: Any, max_bytes: Any) -> Any:
    """Read a zigzag varint. Return its value and the next position, which is -1 if the varint is invalid."""
    if at >= end:
        return np.int64(0), np.int64(-1)
    # An unsigned index spares the check for a negative one.
    byte = np.uint64(data[np.uint64(at)])
    at += 1
    encoded = byte & np.uint64(127)
    shift = np.uint64(7)
    read = 1
    while byte >= np.uint64(128):
        if at >= end or read >= max_bytes:
            return np.int64(0), np.int64(-1)
        byte = np.uint64(data[np.uint64(at)])
        at += 1
        read += 1
        encoded |= (byte & np.uint64(127)) << shift
        shift += np.uint64(7)
    value = np.int64(encoded >> np.uint64(1)) ^ -np.int64(encoded & np.uint64(1))
    if max_bytes == 5 and (value > 2147483647 or value < -2147483648):
        return np.int64(0), np.int64(-1)
    return value, at


@compiled(
    types.UniTuple(types.int64, 10)(
        _BYTES, _BYTES, _TABLE, types.int64, types.int64, _I64, _I64, _I32, _U8, _U8, _I32, _U8, _U8, _I32
    ),
    _nrt=False,
)
def walk(
    raw: Any,
    scratch: Any,
    batches: Any,
    lo: Any,
    hi: Any,
    offsets: Any,
    timestamps: Any,
    key_ends: Any,
    keys: Any,
    key_valid: Any,
    value_ends: Any,
    values: Any,
    value_valid: Any,
    header_ends: Any,
) -> Any:
    """Write the records with lo <= offset < hi to the column arrays, with timestamps clamped to int64 microseconds.

    Returns (rows, key bytes, value bytes, null keys, null values, headers, header key bytes, header value bytes, fault,
    faulty batch). The arrays must be large enough for every record and byte of the batches.
    """
    row = key_at = value_at = null_keys = null_values = headers = header_keys = header_values = np.int64(0)
    key_ends[0] = value_ends[0] = header_ends[0] = 0
    for b in range(batches.shape[0]):
        data = scratch if batches[b, CODEC] else raw
        at, end = batches[b, START], batches[b, END]
        previous_delta = np.int64(-1)
        fault = np.int64(0)
        for _ in range(batches[b, COUNT]):
            length, at = _varint(data, at, end, 5)
            if at < 0 or length < 1 or length > end - at:
                fault = 1
                break
            stop = at + length
            at += 1
            delta, at = _varint(data, at, stop, 10)
            if at < 0:
                fault = 2
                break
            offset_delta, at = _varint(data, at, stop, 5)
            if at < 0 or offset_delta <= previous_delta or offset_delta > batches[b, LAST_DELTA]:
                fault = 3
                break
            previous_delta = offset_delta
            key_length, at = _varint(data, at, stop, 5)
            if at < 0 or key_length < -1 or key_length > stop - at:
                fault = 4
                break
            key = at
            at += max(key_length, 0)
            value_length, at = _varint(data, at, stop, 5)
            if at < 0 or value_length < -1 or value_length > stop - at:
                fault = 5
                break
            value = at
            at += max(value_length, 0)
            count, at = _varint(data, at, stop, 5)
            if at < 0 or count < 0 or count > stop - at:
                fault = 6
                break
            name_bytes = content_bytes = np.int64(0)
            for _ in range(count):
                size, at = _varint(data, at, stop, 5)
                if at < 0 or size < 0 or size > stop - at:
                    fault = 6
                    break
                at += size
                name_bytes += size
                size, at = _varint(data, at, stop, 5)
                if at < 0 or size < -1 or size > stop - at:
                    fault = 6
                    break
                at += max(size, 0)
                content_bytes += max(size, 0)
            if fault:
                break
            if at != stop:
                fault = 7
                break
            offset = batches[b, BASE] + offset_delta
            if offset < lo or offset >= hi:
                continue
            # This can overflow, as it does in Kafka's own consumer.
            millis = batches[b, TIMESTAMP] if batches[b, APPENDED] else batches[b, TIMESTAMP] + delta
            offsets[row] = offset
            if millis > _MAX_MILLIS:
                timestamps[row] = _LATEST
            elif millis < -_MAX_MILLIS:
                timestamps[row] = -_LATEST
            else:
                timestamps[row] = millis * 1000
            if key_length > 0:
                _copy(keys, key_at, data, key, key_length)
                key_at += key_length
            if value_length > 0:
                _copy(values, value_at, data, value, value_length)
                value_at += value_length
            key_valid[row] = key_length >= 0
            value_valid[row] = value_length >= 0
            null_keys += key_length < 0
            null_values += value_length < 0
            headers += count
            header_keys += name_bytes
            header_values += content_bytes
            row += 1
            key_ends[row] = key_at
            value_ends[row] = value_at
            header_ends[row] = headers
        if fault == 0 and at != end:
            fault = 8
        if fault:
            return row, key_at, value_at, null_keys, null_values, headers, header_keys, header_values, fault, b
    none = np.int64(-1)
    return row, key_at, value_at, null_keys, null_values, headers, header_keys, header_values, np.int64(0), none


@compiled(types.int64(_BYTES, _BYTES, _TABLE, types.int64, types.int64, _I32, _U8, _I32, _U8, _U8))
def headers_of(
    raw: Any,
    scratch: Any,
    batches: Any,
    lo: Any,
    hi: Any,
    key_ends: Any,
    keys: Any,
    value_ends: Any,
    values: Any,
    value_valid: Any,
) -> Any:
    """Write the headers of the records that `walk` selected, and return the number of null values."""
    header = key_at = value_at = nulls = np.int64(0)
    key_ends[0] = value_ends[0] = 0
    for b in range(batches.shape[0]):
        data = scratch if batches[b, CODEC] else raw
        at, end = batches[b, START], batches[b, END]
        for _ in range(batches[b, COUNT]):
            length, at = _varint(data, at, end, 5)
            stop = at + length
            at += 1
            _, at = _varint(data, at, stop, 10)
            offset_delta, at = _varint(data, at, stop, 5)
            size, at = _varint(data, at, stop, 5)
            at += max(size, 0)
            size, at = _varint(data, at, stop, 5)
            at += max(size, 0)
            offset = batches[b, BASE] + offset_delta
            if lo <= offset < hi:
                count, at = _varint(data, at, stop, 5)
                for _ in range(count):
                    size, at = _varint(data, at, stop, 5)
                    _copy(keys, key_at, data, at, size)
                    key_at += size
                    at += size
                    size, at = _varint(data, at, stop, 5)
                    value_valid[header] = size >= 0
                    nulls += size < 0
                    if size > 0:
                        _copy(values, value_at, data, at, size)
                        value_at += size
                        at += size
                    header += 1
                    key_ends[header] = key_at
                    value_ends[header] = value_at
            at = stop
    return nulls
