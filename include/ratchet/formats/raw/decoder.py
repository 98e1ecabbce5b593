"""The decoder of the `Text` and `Bytes` formats."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from ratchet.formats.cells import Cells
from ratchet.formats.columnar.fallback import Reading, decided, in_doubt
from ratchet.formats.columnar.text import vector
from ratchet.formats.port import Decoded, NoRow
from ratchet.spec.columns import Column
from ratchet.values.arrow import arrow_schema
from ratchet.values.unfit import Unfit


class RawDecoder:
    """Parses each value as one cell, by the rules for keys and headers."""

    def __init__(self, columns: tuple[Column, ...]):
        self.columns = columns
        (self._column,) = columns
        self._schema = arrow_schema(columns)

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        numbers = np.arange(len(values))
        vectors = [vector(self._column.type, values)]
        doubtful = in_doubt(vectors, [self._column.nullable], numbers)
        found = decided(
            len(values), self._schema, vectors, numbers, doubtful, lambda number: self._read(values[number].as_py())
        )
        names = frozenset([self._column.name] if found.columns.num_rows else [])
        return Decoded(found.columns, found.parents, found.errors, names, {}, found.cut)

    def _read(self, value: bytes) -> Reading:
        column, cells = self._column, Cells()
        try:
            cell = cells.of_text(column.type, value)
        except Unfit as unfit:
            raise NoRow(unfit.said(f"column {column.name}")) from None
        if cell is None and not column.nullable:
            raise NoRow(f"column {column.name}: found null, wanted {column.type} not null")
        return Reading([[cell]], cells.cut)
