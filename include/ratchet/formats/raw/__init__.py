"""The `Text` and `Bytes` format declarations, which read a whole value into one column."""

from __future__ import annotations

from typing import Literal

from pydantic import field_validator

from ratchet.formats.port import BuiltInFormat, Decoder, Use
from ratchet.spec.columns import Column, FieldPath, parse_columns
from ratchet.spec.source import WHOLE, Location
from ratchet.spec.types import Binary


class _WholeValue(BuiltInFormat, frozen=True):
    @property
    def one_row(self) -> bool:
        return True

    def locate_field(self, column: Column, path: FieldPath) -> Location:
        return WHOLE

    def decoder(self, use: Use) -> Decoder:
        from ratchet.formats.raw.decoder import RawDecoder

        return RawDecoder(self._for_decoder(self.written, use))


class Text(_WholeValue, frozen=True):
    """Each value is UTF-8 text, parsed as a single column.

    Examples are `Text("line string")` and `Text("degrees double")`.
    """

    kind: Literal["text"] = "text"

    @field_validator("columns")
    @classmethod
    def _is_one_text(cls, columns: str) -> str:
        if isinstance(_value_column(columns, 'Text("line string")').type, Binary):
            raise ValueError('Text cannot read a binary column. Use Bytes("payload binary")')
        return columns


class Bytes(_WholeValue, frozen=True):
    """Each value is copied unchanged to a single column, as in `Bytes("payload binary")`. Any bytes are valid."""

    kind: Literal["bytes"] = "bytes"

    @field_validator("columns")
    @classmethod
    def _is_one_binary(cls, columns: str) -> str:
        if not isinstance(_value_column(columns, 'Bytes("payload binary")').type, Binary):
            raise ValueError('Bytes requires a binary column. Declare one, or use Text("line string")')
        return columns


def _value_column(columns: str, example: str) -> Column:
    """Return the single column that reads the value. Other columns may read record metadata."""
    written = [column for column in parse_columns(columns) if isinstance(column.source, FieldPath)]
    if len(written) != 1 or written[0].origin is not None:
        raise ValueError(f"declare exactly one column for the value, without from, for example {example}")
    return written[0]
