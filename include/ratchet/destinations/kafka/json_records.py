"""JSON records, assembled column by column with the same bytes as the expressions of `sql_encoding`.

PostgreSQL sends each row as delimited cells and still formats every value except strings. Arrow escapes the strings
and adds the names, the punctuation and the header, which take most of PostgreSQL's time in a complete rendering.
"""

from __future__ import annotations

import json
from collections.abc import Generator, Sequence
from contextlib import closing
from itertools import chain

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from psycopg import sql

from ratchet.destinations import sql_encoding
from ratchet.destinations.content import Change, Content
from ratchet.destinations.kafka import byte_arrays as arrays
from ratchet.destinations.kafka import cells
from ratchet.destinations.kafka.byte_arrays import ByteArray, Integers
from ratchet.destinations.kafka.serializers import Envelope, Records, Refused, Serializer
from ratchet.destinations.sql_encoding import Expression
from ratchet.sinks.types import POSITION, SOURCE, TXID
from ratchet.spec.columns import Column
from ratchet.spec.types import Binary, String

POSITION_TEXTS = ',"partition":', ',"offset":', ',"n":'
"""The text before each number of a row's position in the header."""
_UNSUPPORTED_VALUE = (
    "a value that JSON cannot represent (NaN, infinity, JSON null, or a date outside the years 1 to 9999)"
)


class JsonSerializer(Serializer):
    """Serializes rows as JSON objects."""

    def records(self, content: Content, envelope: Envelope, refused: Refused) -> Generator[Records]:
        layout = _Layout(content, envelope)
        with closing(content.joined(layout.row)) as chunks:
            for records, unfit in map(layout.assemble, chunks):
                (unfit_rows,) = arrays.lengths(unfit).nonzero()
                if len(unfit_rows):
                    # An earlier record may be refused for another reason.
                    first = int(unfit_rows[0])
                    yield records.head(first)
                    column = unfit[first].as_py().decode()
                    raise refused(records.header(first), f"column {column} has {_UNSUPPORTED_VALUE}")
                yield records


class _Layout:
    """The cells of a row: the header's numbers, the name of an unfit column, the fields, and possibly the key."""

    def __init__(self, content: Content, envelope: Envelope):
        self._fields = content.fields
        self._is_keyed = not isinstance(content, Change)
        if self._is_keyed:
            key, numbers = content.key, (TXID,)
            self._header_texts = [sql_encoding.keyed_header_prefix(envelope.pipeline, envelope.step)]
        else:
            key, numbers = (envelope.key,) if envelope.key else (), (SOURCE, *POSITION)
            prefix = sql_encoding.append_header_prefix(envelope.pipeline, content.until)
            self._header_texts = [prefix, *POSITION_TEXTS]
        unfit = [sql.SQL("coalesce({}, '')").format(sql_encoding.unfit_of(self._fields))]
        row = [*map(cells.json_cell, numbers), unfit, *map(_field_cell, self._fields)]
        self._key_cell: int | None = None
        self._has_binary_key = len(key) == 1 and isinstance(key[0].type, Binary)
        if len(key) == 1 and isinstance(key[0].type, String) and key[0] in self._fields:
            self._key_cell = len(numbers) + 1 + self._fields.index(key[0])
        elif key:
            self._key_cell = len(row)
            row.append(cells.text_cell(_key_text(key)))
        self._width = len(row)
        self.row = cells.row_text(row)

    def assemble(self, chunk: bytes) -> tuple[Records, ByteArray]:
        """Return the records of complete rows, and for each the name of an unfit column or an empty value."""
        columns, number_count = cells.split(chunk, self._width), len(self._header_texts)
        if not self._is_keyed:
            columns = _sorted_by(columns, columns[1:number_count])
        unfit, *fields = columns[number_count:]
        values = _objects(self._fields, fields)
        if self._is_keyed:
            values = arrays.null_if(values, columns[0], b"null")
        header_parts = chain.from_iterable(zip(map(str.encode, self._header_texts), columns, strict=False))
        return Records(values, self._keys(columns), arrays.concatenate(*header_parts, b"}")), unfit

    def _keys(self, columns: Sequence[ByteArray]) -> ByteArray:
        if self._key_cell is None:
            return pa.nulls(len(columns[0]), pa.large_binary())
        keys = cells.unescape(columns[self._key_cell])
        if not self._has_binary_key:
            return keys
        digits, offsets = arrays.to_buffer(keys)
        return arrays.from_buffer(bytes.fromhex(digits.tobytes().decode()), offsets // 2, arrays.is_valid(keys))


def _field_cell(column: Column) -> cells.Cell:
    return cells.text_cell(sql.Identifier(column.name)) if isinstance(column.type, String) else cells.json_cell(column)


def _key_text(key: Sequence[Column]) -> Expression:
    if len(key) > 1:
        return sql_encoding.json_of(key)
    encoded = sql_encoding.key_of(key[0])
    return sql.SQL("encode({}, 'hex')").format(encoded) if isinstance(key[0].type, Binary) else encoded


def _sorted_by(columns: list[ByteArray], position: Sequence[ByteArray]) -> list[ByteArray]:
    """Sort rows by the cells of their partition, offset and number."""
    order = source_order(*map(arrays.parse_integers, position))
    return columns if order is None else [arrays.take(column, order) for column in columns]


def source_order(partition: Integers, offset: Integers, number: Integers) -> Integers | None:
    """Return the indexes that sort rows by position, or None if they are sorted."""
    # Writers usually keep the order within a partition, and testing that is faster than sorting.
    if (4 * np.sign(np.diff(partition)) + 2 * np.sign(np.diff(offset)) + np.sign(np.diff(number)) >= 0).all():
        return None
    return np.lexsort((number, offset, partition))


def _objects(fields: Sequence[Column], columns: Sequence[ByteArray]) -> ByteArray:
    parts: list[ByteArray | bytes] = []
    before = "{"
    for column, cell in zip(fields, columns, strict=False):
        quote = ""
        if isinstance(column.type, String):
            cell = json_escape(cells.unescape(cell))
            if cell.null_count:
                cell = pc.if_else(cell.is_null(), arrays.scalar(b"null"), arrays.concatenate(b'"', cell, b'"'))
            else:
                quote = '"'
        parts += [f'{before}"{column.name}":{quote}'.encode(), cell]
        before = f"{quote},"
    return arrays.concatenate(*parts, before.replace(",", "}").encode())


def json_escape(texts: ByteArray) -> ByteArray:
    """Escape quotes, backslashes and control characters as PostgreSQL's to_json does."""
    data = arrays.to_buffer(texts)[0]
    special = data[(data < ord(" ")) | (data == ord('"')) | (data == ord("\\"))]
    # Descending order puts the backslash first, before the other escapes add more of them.
    for code in reversed(np.bincount(special).nonzero()[0].tolist()):
        texts = pc.replace_substring(texts, chr(code), json.dumps(chr(code))[1:-1])
    return texts
