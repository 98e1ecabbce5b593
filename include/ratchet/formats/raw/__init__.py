"""The `Text` and `Bytes` format declarations, which read a whole value into one column."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from pydantic import field_validator

from ratchet.formats.port import Decoded, Decoder, Format, NoRow, Use
from ratchet.spec.columns import Column, FieldPath, parse_columns
from ratchet.spec.types import Binary

if TYPE_CHECKING:
    import pyarrow as pa

    from ratchet.formats.columnar.fallback import Reading


class Text(Format, frozen=True):
    """Each value is UTF-8 text, parsed as a single column.

    Examples are `Text("line string")` and `Text("degrees double")`.
    """

    kind: Literal["text"] = "text"

    @field_validator("columns")
    @classmethod
    def _is_one_text(cls, columns: str) -> str:
        if isinstance(_whole(columns, 'Text("line string")').type, Binary):
            raise ValueError('a text is no bytes; declare Bytes("payload binary")')
        return columns

    @property
    def one_row(self) -> bool:
        return True

    def decoder(self, use: Use) -> Decoder:
        return WholeDecoder(self.written)


class Bytes(Format, frozen=True):
    """Each value is copied unchanged to a single column, as in `Bytes("payload binary")`. Any bytes are valid."""

    kind: Literal["bytes"] = "bytes"

    @field_validator("columns")
    @classmethod
    def _is_one_binary(cls, columns: str) -> str:
        if not isinstance(_whole(columns, 'Bytes("payload binary")').type, Binary):
            raise ValueError('bytes are no text; declare a binary column, or Text("line string")')
        return columns

    @property
    def one_row(self) -> bool:
        return True

    def decoder(self, use: Use) -> Decoder:
        return WholeDecoder(self.written)


def _whole(columns: str, example: str) -> Column:
    """Return the single column that reads the value. Other columns may read record metadata."""
    written = [column for column in parse_columns(columns) if isinstance(column.source, FieldPath)]
    if len(written) != 1 or written[0].origin is not None:
        raise ValueError(f"a value is one column, which comes from nothing within it, for example {example}")
    return written[0]


class WholeDecoder:
    """Parses each value as one cell, by the rules for keys and headers."""

    def __init__(self, columns: tuple[Column, ...]):
        from ratchet.values.arrow import arrow_schema

        self.columns = columns
        (self._column,) = columns
        self._schema = arrow_schema(columns)

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        import numpy as np

        from ratchet.formats.columnar.fallback import decided, in_doubt
        from ratchet.formats.columnar.text import vector

        numbers = np.arange(len(values))
        vectors = [vector(self._column.type, values)]
        doubtful = in_doubt(vectors, [self._column.nullable], numbers)
        found = decided(
            len(values), self._schema, vectors, numbers, doubtful, lambda number: self._read(values[number].as_py())
        )
        names = frozenset([self._column.name] if found.columns.num_rows else [])
        return Decoded(found.columns, found.parents, found.errors, names, {}, found.cut)

    def _read(self, value: bytes) -> Reading:
        from ratchet.formats.cells import Cells
        from ratchet.formats.columnar.fallback import Reading
        from ratchet.values.unfit import Unfit

        column, cells = self._column, Cells()
        try:
            cell = cells.of_text(column.type, value)
        except Unfit as unfit:
            raise NoRow(unfit.said(f"column {column.name}")) from None
        if cell is None and not column.nullable:
            raise NoRow(f"column {column.name}: found null, wanted {column.type} not null")
        return Reading([[cell]], cells.cut)
