"""The JSON decoder, based on msgspec.

`JsonDecoder.read` is the reference implementation for one value. `decode` parses many values in one call and falls back
to `read` for uncertain ones.

- Keys are matched exactly, the last duplicate wins, and undeclared keys are skipped.
- Numbers must fit their type and are never rounded, except to the nearest float. Decimals may also be strings.
- A string column receives the content of a JSON string, or the raw text of any other value.
- Trailing text, a byte-order mark, NaN, invalid UTF-8, unpaired surrogates and more than 500 nesting levels invalidate
  the whole value, even in undeclared fields. U+0000 is an error only in a declared column.
"""

# pyarrow generates its compute functions at import time.
# pyright: reportAttributeAccessIssue=false

from __future__ import annotations

import re
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec import Raw

from ratchet.formats.cells import Cell, Cells, elements_of, members_of, raw_of
from ratchet.formats.columnar.arrays import Rows
from ratchet.formats.columnar.fallback import Row, ValueRows, fallback_indexes, merge_with_fallback
from ratchet.formats.json.structs import RowsOf, StructParser, join_values, path_of, raw_field
from ratchet.formats.missing import Missing
from ratchet.formats.port import Decoded, NoRow
from ratchet.spec.columns import Column
from ratchet.spec.types import Floating, Integer, Timestamp, Type
from ratchet.values.arrow import arrow_schema
from ratchet.values.unfit import Unfit, excerpt

MAX_DEPTH = 500
"""Maximum nesting of arrays and objects."""
CHUNK = 2048
"""Number of values parsed in one call. If one is invalid, the chunk is parsed value by value."""

_UNPAIRED_SURROGATE = re.compile(
    rb"\\u[dD][89abAB][0-9a-fA-F]{2}(?!\\u[dD][c-fC-F][0-9a-fA-F]{2})"
    rb"|(?<!\\u[dD][89abAB][0-9a-fA-F]{2})\\u[dD][c-fC-F][0-9a-fA-F]{2}"
)
_STRING = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"|(".*)', re.DOTALL)
"""Group 1 takes an unclosed string at once; a new attempt at each of its escaped quotes would take quadratic time."""
_QUOTED_NUMBER = re.compile(rb'"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?"')
_BRACKET = re.compile(rb"[\[\]{}]")


class JsonDecoder:
    """Decodes one row from each value, or with `rows="array"` from each array element."""

    def __init__(self, columns: tuple[Column, ...], rows: RowsOf = "object", quoted_numbers: bool = False):
        self.columns = columns
        self._quoted_numbers = quoted_numbers
        self._rows: RowsOf = rows
        self._paths = [path_of(column) for column in columns]
        self._schema = arrow_schema(columns)
        self._exact, self._lenient = StructParser(columns, rows, "exact"), StructParser(columns, rows, "lenient")
        self._missing = Missing(columns, rows)

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        """Decode a batch, with the same result for each value as `read`."""
        parts = [self._part(values.slice(begin, CHUNK)) for begin in range(0, max(len(values), 1), CHUNK)]
        decoded = parts[0] if len(parts) == 1 else _concatenate(parts)
        found, beside = self._missing.of(decoded, values)
        return Decoded(decoded.columns, decoded.parents, decoded.errors, found, beside, decoded.cut)

    def read(self, value: bytes) -> ValueRows:
        """Decode one value. Raises NoRow if it is invalid."""
        reader = _JsonCells(self._quoted_numbers)
        rows: list[Row] = []
        for number, raw in enumerate(self._objects(value)):
            where = f"row {number}, column" if self._rows == "array" else "column"
            members = members_of(raw)
            rows.append([_cell(reader, c, p, members, where) for c, p in zip(self.columns, self._paths, strict=True)])
        return ValueRows(rows, reader.cut)

    def _objects(self, value: bytes) -> list[bytes]:
        """Validate the whole value and return the raw JSON of its row objects."""
        wanted = "one JSON object" if self._rows == "object" else "one JSON array of objects"
        if value[:1] == b"\0" and len(value) > 5:
            number = int.from_bytes(value[1:5], "big")
            raise NoRow(
                f"the value: found a schema registry's framing (five bytes in front, schema {number}), wanted {wanted}"
            )
        try:
            value.decode()
        except UnicodeDecodeError as error:
            raise NoRow(f"the value: found invalid UTF-8 at byte {error.start}, wanted {wanted}") from None
        if b"\\u" in value and _UNPAIRED_SURROGATE.search(value.replace(b"\\\\", b"//")):
            raise NoRow(f"the value: found half of a surrogate pair, which is no character, wanted {wanted}")
        if is_too_deep(value):
            raise NoRow(f"the value: found more than {MAX_DEPTH} brackets within each other, wanted {wanted}")
        try:
            raw = bytes(raw_of(value))
            objects = [raw] if self._rows == "object" else [bytes(r) for r in elements_of(raw)]
        except (msgspec.MsgspecError, RecursionError) as error:
            why = "" if isinstance(error, msgspec.ValidationError) else f" ({error})"
            raise NoRow(f"the value: found {excerpt(value) or 'nothing'}, wanted {wanted}{why}") from None
        for number, parsed in enumerate(objects):
            if parsed[0] != 0x7B:
                where = "the value" if self._rows == "object" else f"row {number}"
                raise NoRow(f"{where}: found {excerpt(parsed)}, wanted one JSON object")
        return objects

    def _part(self, values: pa.BinaryArray) -> Decoded:
        buffer = join_values(values)
        doubtful = _suspects(values, buffer)
        parser, objects, parents = self._parse(values, buffer, doubtful)
        vectors = parser.vectors(objects, escapes=b"\\u0000" in buffer)
        doubtful |= fallback_indexes(vectors, [c.nullable for c in self.columns], parents)
        return merge_with_fallback(
            len(values), self._schema, vectors, parents, doubtful, lambda i: self.read(values[i].as_py())
        )

    def _parse(self, values: pa.BinaryArray, buffer: bytes, doubtful: set[int]) -> tuple[StructParser, list[Any], Rows]:
        """Parse the values not in `doubtful`, and add those that fail to it.

        `buffer` is `join_values(values)`. Returns the parser used, the objects and each object's value index.
        """
        numbers = [i for i in range(len(values)) if i not in doubtful]
        part = values
        if doubtful:
            part = values.take(pa.array(numbers, pa.int64()))
            buffer = join_values(part)
        parser = self._exact
        parsed = parser.read(buffer, len(part))
        if parsed is None:
            parser = self._lenient
            parsed = parser.read(buffer, len(part))
        if parsed is None:
            each: list[Any] = [parser.read_one(value) for value in part.to_pylist()]
            doubtful.update(n for n, value in zip(numbers, each, strict=True) if value is None)
            numbers = [n for n, value in zip(numbers, each, strict=True) if value is not None]
            parsed = [value for value in each if value is not None]
        parents = np.array(numbers, np.int64)
        if self._rows == "array":
            parents = np.repeat(parents, [len(value) for value in parsed])
            parsed = [row for value in parsed for row in value]
        return parser, parsed, parents


class _JsonCells(Cells):
    """Reads quoted numbers if the spec allows them, and otherwise names the declaration that a number needs."""

    def __init__(self, quoted_numbers: bool):
        super().__init__()
        self._quoted_numbers = quoted_numbers

    def of_json(self, kind: Type, raw: bytes) -> Cell:
        if isinstance(kind, Timestamp) and kind.unit is None:
            digits = raw.strip(b'"').partition(b".")[0]
            if digits.isdigit() and 9 <= len(digits) <= 20:
                unit = ("seconds", "millis", "micros", "nanos")[len(digits) // 3 - 3]
                raise Unfit(excerpt(raw), f"{kind}; declare the unit of a number, probably timestamp({unit})")
        elif isinstance(kind, Integer | Floating | Timestamp) and _QUOTED_NUMBER.fullmatch(raw):
            if not self._quoted_numbers:
                raise Unfit(excerpt(raw), f"{kind}; to accept it, set Json(…, quoted_numbers=True)")
            raw = raw[1:-1]
        return super().of_json(kind, raw)


def is_too_deep(value: bytes) -> bool:
    """Return whether brackets nest deeper than MAX_DEPTH. The value need not be valid JSON."""
    if len(value) <= MAX_DEPTH or value.count(b"[") + value.count(b"{") <= MAX_DEPTH:
        return False
    depth = 0
    for bracket in _BRACKET.finditer(_STRING.sub(rb"\1", value)):
        depth += 1 if bracket[0] in b"[{" else -1
        if depth > MAX_DEPTH:
            return True
    return False


def _suspects(values: pa.BinaryArray, buffer: bytes) -> set[int]:
    """Find invalid UTF-8 and excessive nesting, which msgspec does not check everywhere."""
    indexes: set[int] = set()
    if not buffer.isascii():
        try:
            buffer.decode()
        except UnicodeDecodeError:
            indexes |= {i for i, value in enumerate(values.to_pylist()) if not _is_utf8(value)}
    if (
        len(values)
        and pc.max(pc.binary_length(values)).as_py() > MAX_DEPTH
        and buffer.count(b"[") + buffer.count(b"{") > MAX_DEPTH
    ):
        indexes |= {i for i, value in enumerate(values.to_pylist()) if is_too_deep(value)}
    return indexes


def _is_utf8(value: bytes) -> bool:
    try:
        value.decode()
    except UnicodeDecodeError:
        return False
    return True


def _cell(reader: Cells, column: Column, path: tuple[str, ...], members: dict[str, Raw], where: str) -> Cell:
    """Read one column from an object. Raises NoRow if the field does not fit."""
    try:
        parsed = raw_field(bytes(members[path[0]]), path[1:]) if path[0] in members else None
        cell = None if parsed is None else reader.of_json(column.type, parsed)
    except Unfit as unfit:
        raise NoRow(unfit.said(f"{where} {column.name}")) from None
    if cell is None and not column.nullable:
        parsed = "nothing" if parsed is None else "null"
        raise NoRow(f"{where} {column.name}: found {parsed}, wanted {column.type} not null")
    return cell


def _concatenate(parts: list[Decoded]) -> Decoded:
    before = 0
    parents: list[pa.Array] = []
    for part in parts:
        parents.append(pc.add(part.parents, pa.scalar(before, pa.int32())))
        before += len(part.errors)
    form = parts[0].columns.schema
    arrays = [pa.concat_arrays([part.columns.column(i) for part in parts]) for i in range(len(form))]
    return Decoded(
        pa.RecordBatch.from_arrays(arrays, schema=form),
        pa.concat_arrays(parents),
        pa.concat_arrays([part.errors for part in parts]),
        cut=sum(part.cut for part in parts),
    )
