"""Decoding of the JSON that PostgreSQL renders for the nested columns of a destination."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
import numpy as np
import pyarrow as pa
from msgspec import Raw

from ratchet.formats.cells import NULL, Cell, Cells, members_of
from ratchet.formats.columnar.arrays import Vector, convert_each
from ratchet.formats.columnar.fallback import merge_with_fallback
from ratchet.formats.json.decoder import JsonDecoder, is_too_deep
from ratchet.formats.port import Decoded
from ratchet.spec.columns import Column
from ratchet.spec.types import Binary, Type
from ratchet.values.arrow import arrow_schema

_bytes_of = msgspec.json.Decoder(bytes).decode


class RenderedDecoder:
    """Decodes nullable top-level fields like JsonDecoder, from objects that are known to be valid Unicode.

    It never loads the scanner: every commit task is a new process, and would pay for importing numba again.
    """

    def __init__(self, columns: tuple[Column, ...]):
        self.columns = columns
        self._schema, self._exact = arrow_schema(columns), JsonDecoder(columns)

    def decode(self, values: pa.BinaryArray) -> Decoded:
        """Decode a batch. `found` and `beside` stay empty."""
        texts: list[bytes] = values.to_pylist()
        objects = [_members(text) for text in texts]
        doubtful = {number for number, members in enumerate(objects) if not members}
        vectors = [_vector(column, objects) for column in self.columns]
        doubtful.update(row for vector in vectors for row in vector.declined.tolist())
        return merge_with_fallback(
            len(texts), self._schema, vectors, np.arange(len(texts)), doubtful, lambda i: self._exact.read(texts[i])
        )


def _members(text: bytes) -> dict[str, Raw]:
    """Return the members of an object, or none if the exact reader has to decide."""
    try:
        return {} if is_too_deep(text) else members_of(text)
    except msgspec.MsgspecError:
        return {}


def _vector(column: Column, objects: list[dict[str, Raw]]) -> Vector:
    name, kind = column.name, column.type
    cells: Iterator[bytes | None] = (bytes(members[name]) if name in members else None for members in objects)
    return convert_each(kind, cells, Cells(), _binary if isinstance(kind, Binary) else Cells.of_json)


def _binary(reader: Cells, kind: Type, raw: bytes) -> Cell:
    try:
        return None if raw == NULL else _bytes_of(raw)
    except msgspec.MsgspecError:
        return reader.of_json(kind, raw)
