"""Encodes rows in PostgreSQL's binary COPY format with Arrow and NumPy, for platforms where pgpq has no wheel.

Each function converts a whole column to an array of byte strings, in which a null stays null.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

_BYTES = pa.large_binary()
_EPOCH_DAYS = 10_957
"""PostgreSQL counts dates and timestamps from 2000-01-01."""
_JSONB_VERSION = b"\x01"
_NEGATIVE = 0x4000
_NUMERIC_OID = 1700
_ELEMENT_OIDS: dict[pa.DataType, int] = {
    pa.bool_(): 16,
    pa.binary(): 17,
    pa.large_binary(): 17,
    pa.int64(): 20,
    pa.int16(): 21,
    pa.int32(): 23,
    pa.string(): 25,
    pa.large_string(): 25,
    pa.float32(): 700,
    pa.float64(): 701,
    pa.date32(): 1082,
    pa.time64("us"): 1083,
}


def encode_rows(batch: pa.RecordBatch, documents: Collection[str]) -> bytes:
    """Return the batch's tuples. The text columns in `documents` become jsonb.

    Raises:
        OverflowError: A date or timestamp is too early for the format.
    """
    if not batch.num_rows:
        return b""
    parts: list[Any] = [batch.num_columns.to_bytes(2)]
    for name, column in zip(batch.schema.names, batch.columns, strict=True):
        parts += _fields(_join(_JSONB_VERSION, _values(column)) if name in documents else _values(column))
    rows = _join(*parts)
    return rows.buffers()[2].slice(0, pc.sum(_call("binary_length", rows)).as_py()).to_pybytes()


def _fields(values: Any) -> list[Any]:
    """Return the two parts of each field: its length, which is -1 for a null, and its bytes."""
    return [_big_endian(_numbers(_call("binary_length", values), -1), ">i4"), values.fill_null(b"")]


def _values(array: Any) -> Any:
    kind = array.type
    if kind in (pa.string(), pa.large_string(), pa.binary(), pa.large_binary()):
        return array.cast(_BYTES)
    if pa.types.is_list(kind) or pa.types.is_large_list(kind):
        values = _arrays(array)
    elif pa.types.is_decimal128(kind):
        values = _numerics(array)
    elif pa.types.is_boolean(kind):
        values = _big_endian(_numbers(array.cast(pa.int8())), "i1")
    elif pa.types.is_date32(kind):
        values = _since_2000(array.view(pa.int32()), _EPOCH_DAYS)
    elif pa.types.is_timestamp(kind):
        values = _since_2000(array.cast(pa.timestamp("us", kind.tz)).view(pa.int64()), _EPOCH_DAYS * 86_400 * 10**6)
    elif kind == pa.time64("us"):
        values = _big_endian(_numbers(array.view(pa.int64())), ">i8")
    elif kind in (pa.int16(), pa.int32(), pa.int64(), pa.float32(), pa.float64()):
        numbers = _numbers(array)
        values = _big_endian(numbers, numbers.dtype.newbyteorder(">"))
    else:
        raise TypeError(f"binary COPY cannot encode {kind}")
    return _call("if_else", array.is_valid(), values, pa.scalar(None, _BYTES)) if array.null_count else values


def _since_2000(integers: Any, epoch: int) -> Any:
    numbers = _numbers(integers)
    # The lowest integer itself means -infinity.
    if (numbers <= np.iinfo(numbers.dtype).min + epoch).any():
        raise OverflowError("a date or timestamp is out of range")
    return _big_endian(numbers - epoch, numbers.dtype.newbyteorder(">"))


def _numerics(array: Any) -> Any:
    """Write the same number of base-10,000 digits for every value. PostgreSQL strips the zeros at both ends."""
    scale, padding = array.type.scale, -array.type.scale % 4
    unscaled = array.view(pa.decimal128(38, 0)).cast(pa.large_string()).fill_null("0")
    magnitudes = _call("ascii_ltrim", unscaled, characters="-")
    count = (int(_numbers(_call("binary_length", magnitudes)).max(initial=1)) + padding + 3) // 4
    texts = _join(_call("ascii_lpad", magnitudes, width=4 * count - padding, padding="0").cast(_BYTES), b"0" * padding)
    characters = np.frombuffer(texts.buffers()[2] or b"", np.uint8, len(array) * count * 4)
    words = np.empty((len(array), 4 + count), np.uint16)
    words[:, :4] = count, (count - 1 - (scale + padding) // 4) % 2**16, 0, scale
    words[:, 2] = _numbers(_call("starts_with", unscaled, pattern="-").cast(pa.uint16())) * _NEGATIVE
    words[:, 4:] = (characters.reshape(-1, count, 4) - ord("0")) @ np.array([1000, 100, 10, 1], np.uint16)
    return _big_endian(words, ">u2")


def _arrays(array: Any) -> Any:
    elements, lengths = array.flatten(), _numbers(array.value_lengths())
    oid = _NUMERIC_OID if pa.types.is_decimal128(elements.type) else _ELEMENT_OIDS[elements.type]
    # Dimensions, a flag for nulls (which PostgreSQL recomputes), element type, length and lower bound.
    headers = np.tile([1, 0, oid, 0, 1], (len(array), 1))
    headers[:, 3] = lengths
    offsets = pa.array(np.concatenate([[0], np.cumsum(lengths)]), pa.int64())
    fields = pa.LargeListArray.from_arrays(offsets, _join(*_fields(_values(elements))))
    return _join(_big_endian(headers, ">i4"), _call("binary_join", fields, pa.scalar(b"", _BYTES)))


def _numbers(array: Any, null: int = 0) -> Any:
    return (array.fill_null(null) if array.null_count else array).to_numpy()


def _big_endian(numbers: Any, dtype: Any) -> Any:
    """Return one byte string for each number, or for each row of a matrix."""
    converted = np.ascontiguousarray(numbers, dtype)
    width = converted.itemsize * (converted.shape[1] if converted.ndim == 2 else 1)
    offsets = np.arange(len(converted) + 1, dtype=np.int64) * width
    return pa.Array.from_buffers(
        _BYTES, len(converted), [None, pa.py_buffer(offsets), pa.py_buffer(converted.tobytes())]
    )


def _join(*parts: Any) -> Any:
    """Concatenate byte strings row by row. A part is an array, or bytes that are the same for all rows."""
    scalars = [pa.scalar(part, _BYTES) if isinstance(part, bytes) else part for part in (*parts, b"")]
    return _call("binary_join_element_wise", *scalars)


def _call(function: str, *arguments: Any, **options: Any) -> Any:
    """Call one of Arrow's compute functions, which are generated at import and have no types."""
    return getattr(pc, function)(*arguments, **options)
