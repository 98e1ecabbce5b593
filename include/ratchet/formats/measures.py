"""Sizes, row counts and nesting depths, measured without creating an object for each element."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from ratchet.spec.types import Array, Json, Map, Struct, Type, is_scalar

Counts = NDArray[np.int64]
_CHUNK = 2**20


def lengths(array: pa.Array) -> Counts:
    """Return the number of bytes of each value, or 0 for null."""
    if array.null_count == len(array):
        return np.zeros(len(array), np.int64)
    sizes = pc.binary_length(array)
    return (sizes.fill_null(0) if sizes.null_count else sizes).to_numpy().astype(np.int64)


def key_and_header_bytes(batch: pa.RecordBatch) -> Counts:
    """Return the size of each record without its value. A header also counts two bytes for its lengths."""
    sizes, headers = lengths(batch.column("_key")), batch.column("_headers")
    if headers.null_count < len(headers):
        flat = pc.list_flatten(headers)
        owners = np.repeat(np.arange(len(sizes)), pc.list_value_length(headers).fill_null(0).to_numpy())
        np.add.at(sizes, owners, lengths(flat.field("key")) + lengths(flat.field("value")) + 2)
    return sizes


def csv_lines(text: bytes) -> int:
    """Count the lines of CSV, including blank ones."""
    return sum(map(len, _unquoted(text, b"\n"))) + (not text.endswith(b"\n"))


def json_rows(text: bytes) -> int:
    """Count the objects directly inside a JSON array."""
    return sum(int(np.sum((marks == ord("{")) & (depths == 2))) for marks, depths in _brackets(text))


def is_deeper(kind: Type, array: pa.Array, levels: int) -> bool:
    """Return whether any value of a column has more levels of arrays and objects than `levels`."""
    if is_scalar(kind) or array.null_count == len(array):
        return False
    match kind:
        case Json():
            texts = (text.encode() for text in array.filter(lengths(array) > 2 * levels).to_pylist())
            suspects = (text for text in texts if text.count(b"[") + text.count(b"{") > levels)
            return any((depths > levels).any() for text in suspects for _, depths in _brackets(text))
        case Array(element) if levels:
            return is_deeper(element, array.flatten(), levels - 1)
        case Map(value) if levels:
            return is_deeper(value, array.items[array.offsets[0].as_py() : array.offsets[-1].as_py()], levels - 1)
        case Struct(members) if levels:
            children = zip(members, array.flatten(), strict=True)
            return any(is_deeper(member.type, child, levels - 1) for member, child in children)
        case _:
            return True


def _brackets(text: bytes) -> Iterator[tuple[NDArray[np.uint8], Counts]]:
    """Yield the brackets of JSON in chunks, with the depth after each one."""
    depth = 0
    for marks in _unquoted(text.replace(b"\\\\", b"").replace(b'\\"', b""), b"[]{}"):
        steps = np.where((marks == ord("[")) | (marks == ord("{")), 1, -1)
        yield marks, depth + np.cumsum(steps)
        depth += int(steps.sum())


def _unquoted(text: bytes, wanted: bytes) -> Iterator[NDArray[np.uint8]]:
    """Yield in chunks the wanted characters that are outside double quotes."""
    others, in_quotes = bytes(range(256)).translate(None, wanted + b'"'), False
    for start in range(0, len(text), _CHUNK):
        marks = np.frombuffer(text[start : start + _CHUNK].translate(None, others), np.uint8)
        quotes = marks == ord('"')
        yield marks[~quotes & (np.logical_xor.accumulate(quotes) == in_quotes)]
        in_quotes ^= bool(quotes.sum() % 2)
