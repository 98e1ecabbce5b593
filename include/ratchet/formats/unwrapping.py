"""The decoder that applies a format's `unwrap` steps, whatever the format."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import replace
from typing import cast

import pyarrow as pa

from ratchet.formats.columnar.sparse import error_column
from ratchet.formats.key_fields import StructuredDecoder, WholeKeyDecoder
from ratchet.formats.measures import lengths
from ratchet.formats.port import Decoded, Decoder, Format, NoRow, TooManyRows, Use
from ratchet.formats.regrouping import Part, errors_of, merge
from ratchet.formats.wrappers import advice, unwrap
from ratchet.spec.source import DeclaredFormat
from ratchet.spec.types import Integer

_CHUNK_BYTES = 16 * 2**20
"""Unwrapped values are decoded as soon as they add up to this size."""


def decoder_of(declared: DeclaredFormat, use: Use) -> Decoder:
    """Return the complete decoder of a declared format."""
    decoder = cast(Format, declared).decoder(use)
    if use.watch is not None:
        decoder = use.watch(decoder, declared)
    if use.ignored_fields is not None and isinstance(decoder, StructuredDecoder):
        decoder = WholeKeyDecoder(decoder, use.ignored_fields)
    decoder = _Advising(decoder, declared)
    if use.max_rows and not declared.one_row:
        decoder = _RowCounting(decoder, cast(Format, declared), use.max_rows)
    return _Unwrapping(decoder, declared) if declared.unwrap else decoder


class _RowCounting:
    """Refuses a value with too many rows before they take up memory."""

    def __init__(self, decoder: Decoder, declared: Format, limit: int):
        self.columns, self._decoder = decoder.columns, decoder
        self._count, self._limit = declared.count_rows, limit

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        # Every row takes at least one byte.
        if any(self._count(value.as_py()) > self._limit for value in values.filter(lengths(values) > self._limit)):
            raise TooManyRows
        return self._decoder.decode(values, headers)


class _Advising:
    """Adds to each error the layer that the value appears to have."""

    def __init__(self, decoder: Decoder, declared: DeclaredFormat):
        self.columns, self._decoder = decoder.columns, decoder
        self._has_registry = bool(declared.connections)
        self._integer = declared.kind == "text" and isinstance(self.columns[0].type, Integer)

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        decoded = self._decoder.decode(values, headers)
        errors = errors_of(decoded)
        if not errors:
            return decoded
        for number, error in errors.items():
            suffix = advice(values[number].as_py(), integer=self._integer, has_registry=self._has_registry)
            # A nested format may have added it already.
            errors[number] = error.removesuffix(suffix) + suffix
        return replace(decoded, errors=error_column(errors, len(values)))


class _Unwrapping:
    """Decodes the pieces inside each value. If one piece fails, the record gives no rows."""

    def __init__(self, decoder: Decoder, declared: DeclaredFormat):
        self.columns, self._decoder = decoder.columns, decoder
        self._steps, self._limit = declared.unwrap, declared.unwrap_limit

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        parts: list[Part] = []
        rejected: dict[int, str] = {}
        chunk: dict[int, list[bytes]] = {}
        size = 0
        for number, value in enumerate(values.to_pylist()):
            try:
                chunk[number] = unwrap(value, self._steps, self._limit)
            except NoRow as reason:
                rejected[number] = str(reason)
                continue
            size += sum(map(len, chunk[number]))
            if size >= _CHUNK_BYTES:
                parts.append(self._decode_chunk(chunk, headers, rejected))
                chunk, size = {}, 0
        parts.append(self._decode_chunk(chunk, headers, rejected))
        return merge(parts, len(values), rejected)

    def _decode_chunk(
        self, chunk: dict[int, list[bytes]], headers: pa.ListArray | None, rejected: dict[int, str]
    ) -> Part:
        owners = [number for number, pieces in chunk.items() for _ in pieces]
        values = pa.array([piece for pieces in chunk.values() for piece in pieces], pa.binary())
        decoded = self._decoder.decode(values, None if headers is None else headers.take(pa.array(owners, pa.int64())))
        errors = errors_of(decoded)
        if not errors or "lines" not in self._steps:
            return decoded, owners
        for index, error in errors.items():
            line = index - bisect_left(owners, owners[index]) + 1
            rejected.setdefault(owners[index], f"{error} (non-blank line {line})")
        return self._decode_chunk({n: pieces for n, pieces in chunk.items() if n not in rejected}, headers, rejected)
