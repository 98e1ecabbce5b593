"""Avro record values in schema registry framing: a zero byte, the 4-byte schema id, and the datum."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import time
from io import BytesIO
from itertools import repeat
from typing import Any

import pyarrow as pa
from fastavro import parse_schema, schemaless_writer
from psycopg import sql

from ratchet.destinations import sql_encoding as rendered
from ratchet.destinations.compatibility import as_rendered
from ratchet.destinations.content import TrialEnded
from ratchet.destinations.kafka.serializers import Record, RecordValues, Refused, Row
from ratchet.formats.json.decoder import JsonDecoder
from ratchet.spec.columns import Column
from ratchet.spec.types import TIMESTAMP, Array, Date, Floating, Json, Map, Struct, Time, Timestamp, Type, Uuid

_AT_ONCE = 1_000
_UNKEPT = "a value that no record holds (a day outside of the years 1 to 9999, or within an array NaN or an infinity)"


class AvroValues(RecordValues):
    """Serializes rows as Avro records."""

    def __init__(self, fields: Sequence[Column], schema: str, number: int):
        """`schema` describes `fields`, and is registered under `schema_id`."""
        self._schema = parse_schema(json.loads(schema))
        self._front = b"\x00" + number.to_bytes(4, "big")
        plain = [column for column in fields if not _is_nested(column.type)]
        nested = [column for column in fields if _is_nested(column.type)]
        self._plain, self._nested = [column.name for column in plain], [column.name for column in nested]
        # Nulls are allowed here, as in all other columns.
        self._read = JsonDecoder(tuple(map(as_rendered, nested)))
        # Readers support only the years 1 to 9999, whatever the declared unit.
        moments = [replace(column, type=TIMESTAMP) for column in plain if isinstance(column.type, Timestamp)]
        self.asked = [
            rendered.unfit_of([*nested, *moments, *(column for column in plain if isinstance(column.type, Date))]),
            sql.SQL("_txid is not null"),
            rendered.json_of(nested) if nested else sql.NULL,
            *(_asked(column.type, sql.Identifier(column.name)) for column in plain),
        ]

    def records(self, rows: Iterable[Row], refused: Refused) -> Iterator[Record]:
        for some in _batches(rows):
            for unfit, *_, said in some:
                if unfit is not None:
                    raise refused(said, f"column {unfit} has {_UNKEPT}")
            there = [row for row in some if row[1]]
            within = self._within(there, refused)
            for _, is_there, _, *cells, key, said in some:
                value = None
                if is_there:
                    value = self._value(dict(zip(self._plain, cells, strict=True)) | next(within), said, refused)
                yield value, key, said

    def _value(self, row: dict[str, Any], said: str, refused: Refused) -> bytes:
        into = BytesIO()
        into.write(self._front)
        try:
            schemaless_writer(into, self._schema, row)
        except Exception as error:
            # The original message may quote a value.
            why = f"it cannot be written by the schema of its columns ({type(error).__name__})"
            raise refused(said, why) from None
        return into.getvalue()

    def _within(self, rows: list[Row], refused: Refused) -> Iterator[dict[str, Any]]:
        """Decode each row's nested columns from JSON into values for fastavro."""
        if not self._nested:
            return repeat({})
        decoded = self._read.decode(pa.array([row[2].encode() for row in rows], pa.binary()))
        for row, error in zip(rows, decoded.errors.to_pylist(), strict=True):
            if error is not None:
                raise refused(row[-1], "an array, a map or a struct of it is not what its columns are now")
        columns = [
            [_made(column.type, cell) for cell in cells.to_pylist()]
            for column, cells in zip(self._read.columns, decoded.columns.columns, strict=True)
        ]
        return (dict(zip(self._nested, cells, strict=True)) for cells in zip(*columns, strict=True))


def _batches(rows: Iterable[Row]) -> Iterator[list[Row]]:
    """Group rows, and end a trial only after its last batch has been checked."""
    batch: list[Row] = []
    try:
        for row in rows:
            batch.append(row)
            if len(batch) == _AT_ONCE:
                yield batch
                batch = []
    except TrialEnded:
        if batch:
            yield batch
        raise
    if batch:
        yield batch


def _is_nested(kind: Type) -> bool:
    return isinstance(kind, Array | Map | Struct)


def _asked(kind: Type, value: sql.Composable) -> sql.Composable:
    """Return the SQL expression that yields a value as fastavro expects it."""
    match kind:
        case Date() | Timestamp():
            # Infinite values are refused later, and would make the subtraction fail.
            return sql.SQL("case when isfinite({}) then {} end").format(value, rendered.number_of(kind, value))
        case Time():
            return rendered.number_of(kind, value)
        case Floating(32):
            # Its shortest text would be rounded twice.
            return sql.SQL("{}::double precision").format(value)
        case Json() | Uuid():
            return sql.SQL("{}::text").format(value)
        case _:
            return value


def _made(kind: Type, cell: Any) -> Any:
    """Convert a value from Arrow for fastavro."""
    if cell is None:
        return None
    match kind:
        case Time():
            return time.fromisoformat(cell)
        case Array(element):
            return [_made(element, each) for each in cell]
        case Map(value):
            return {name: _made(value, each) for name, each in cell}
        case Struct(members):
            return {member.name: _made(member.type, cell[member.name]) for member in members}
        case _:
            return cell
