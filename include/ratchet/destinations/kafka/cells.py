"""The delimited text in which PostgreSQL sends rows, and its conversion to one Arrow array per cell.

One text per row costs PostgreSQL and the driver much less than one value per column.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from psycopg import sql
from pyarrow import csv

from ratchet.destinations import sql_encoding
from ratchet.destinations.kafka import byte_arrays as arrays
from ratchet.destinations.kafka.byte_arrays import ByteArray
from ratchet.destinations.sql_encoding import Expression
from ratchet.spec.columns import Column
from ratchet.spec.types import Floating, Integer

Cell = Sequence[Expression]
"""Up to two arguments for concat_ws, of which exactly one is not null."""

_DELIMITER, _ESCAPE = "\x01", "\x02"
"""JSON contains neither character. A text cell of only `_ESCAPE` is null."""
_ROW_END = f"{_ESCAPE}."
_ESCAPED_IN_SQL = ((_ESCAPE, f"{_ESCAPE}e"), (_DELIMITER, f"{_ESCAPE}d"))
_ESCAPED_FOR_CSV = (("\n", f"{_ESCAPE}n"), ("\r", f"{_ESCAPE}r"))
_CELLS_PER_CALL = 49
"""PostgreSQL allows a function 100 arguments."""


def json_cell(column: Column) -> Cell:
    """Return the cell with a column's JSON. concat_ws formats a number faster than a cast to text does."""
    name = sql.Identifier(column.name)
    as_json = sql.SQL("coalesce({}, 'null')").format(sql_encoding.json_value(column))
    match column.type:
        case Integer():
            return [name, sql.SQL("case when {} is null then 'null' end").format(name)]
        case Floating():
            # Negative zero has its own spelling.
            special = sql.SQL("case when {0} is null or {0} = 0 then {1} end").format(name, as_json)
            return [sql.SQL("case when {0} <> 0 then {0} end").format(name), special]
        case _:
            return [as_json]


def text_cell(text: Expression) -> Cell:
    """Return the cell with any text or null, which `unescape` restores."""
    for character, escaped in _ESCAPED_IN_SQL:
        text = sql.SQL("replace({}, {}, {})").format(text, character, escaped)
    return [sql.SQL("coalesce({}, {})").format(text, _ESCAPE)]


def row_text(cells: Sequence[Cell]) -> Expression:
    """Build the text of a row. The first cell must not be a text cell, which could lose a byte-order mark."""
    remaining = [*cells, [sql.Literal(_ROW_END)]]
    while len(remaining) > 1:
        calls = (remaining[at : at + _CELLS_PER_CALL] for at in range(0, len(remaining), _CELLS_PER_CALL))
        arguments = (sql.SQL(", ").join(argument for cell in call for argument in cell) for call in calls)
        remaining = [[sql.SQL("concat_ws({}, {})").format(_DELIMITER, each)] for each in arguments]
    return remaining[0][0]


def split(chunk: bytes, width: int) -> list[ByteArray]:
    """Return one array for each cell of complete rows that have `width` cells."""
    for character, escaped in _ESCAPED_FOR_CSV:
        chunk = chunk.replace(character.encode(), escaped.encode())
    data = np.frombuffer(chunk, np.uint8).copy()
    escapes = np.flatnonzero(data == ord(_ESCAPE))
    row_ends = escapes[data[escapes + 1] == ord(_ROW_END[1])]
    # Line breaks overwrite each row's last delimiter and end mark, and the reader skips the empty lines.
    data[row_ends - 1] = data[row_ends] = data[row_ends + 1] = ord("\n")
    names = [str(number) for number in range(width)]
    table = csv.read_csv(
        pa.BufferReader(pa.py_buffer(data)),
        csv.ReadOptions(column_names=names, block_size=len(chunk) + 1, use_threads=False),
        csv.ParseOptions(delimiter=_DELIMITER, quote_char=False),
        csv.ConvertOptions(column_types=dict.fromkeys(names, pa.large_binary())),
    )
    return [column.chunk(0) for column in table.combine_chunks().columns]


def unescape(cells: ByteArray) -> ByteArray:
    """Return the texts of text cells."""
    if not (arrays.to_buffer(cells)[0] == ord(_ESCAPE)).any():
        return cells
    texts = arrays.null_if(cells, cells, _ESCAPE.encode())
    if (arrays.to_buffer(texts)[0] == ord(_ESCAPE)).any():
        for character, escaped in reversed((*_ESCAPED_IN_SQL, *_ESCAPED_FOR_CSV)):
            texts = pc.replace_substring(texts, escaped, character)
    return texts
