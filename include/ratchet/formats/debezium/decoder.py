"""The decoder of Debezium change events: each gives the row after the change, or the row to delete."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pyarrow as pa

from ratchet.formats.connect.columns import ConnectColumns, Record
from ratchet.formats.connect.config import Settings
from ratchet.formats.connect.producers import TRUNCATION, other_producer
from ratchet.formats.connect.records import parser
from ratchet.formats.connect.schema import Schema
from ratchet.formats.connect.signs import grouped, of_envelope
from ratchet.formats.json.paths import path_of, paths_of
from ratchet.formats.objects import shown
from ratchet.formats.port import Decoded, NoRow, Use
from ratchet.spec.columns import Column, FieldPath

WANTED = "one change event of Debezium"
_ROW, _EVENT = "row", "event"
_BINLOG_FILE = re.compile(r".*\.([0-9]{1,9})", re.ASCII | re.DOTALL)
_POSITIONS, _ROWS = 10**19, 10**10


class DebeziumDecoder:
    """Reads the columns of the source row, followed by those of the event's envelope."""

    def __init__(
        self, row: tuple[Column, ...], envelope: tuple[Column, ...], settings: Settings, use: Use, registry: str | None
    ):
        self.columns = (*row, *envelope)
        self._parse = parser(registry, use, WANTED)
        columns = (*(_within(_ROW, column) for column in row), *(_within(_EVENT, column) for column in envelope))
        metadata = {c.name for c in envelope if all(path[0] not in ("before", "after") for path in paths_of(c))}
        documents = {column.name for column in row if not path_of(column)}
        self._rows = ConnectColumns(
            columns, WANTED, settings, use.deletions, metadata, documents, marks_unchanged=use.mirrored
        )
        # A commit finds a mirror's truncations among the traits.
        self._truncation = None if use.mirrored else NoRow(TRUNCATION)

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        events = self._parse(values, headers)
        changes = [event if isinstance(event, NoRow) else _change(event, self._truncation) for event in events]
        decoded = self._rows.decoded(changes)
        return replace(decoded, traits=grouped(events, of_envelope))

    def sample_rows(self, values: pa.BinaryArray, headers: pa.ListArray | None) -> Iterator[Record]:
        """Yield the source rows of valid events, except deletions, whose other fields may be fillers."""
        for event in self._parse(values, headers):
            change = _change(event, None) if isinstance(event, Record) else None
            if isinstance(change, Record) and not change.deleted:
                yield Record(change.payload[_ROW], change.schema.at([_ROW]))


def _within(part: str, column: Column) -> Column:
    origin, *earlier = (FieldPath((part, *path)) for path in paths_of(column))
    return replace(column, origin=origin, earlier=tuple(earlier))


def _change(event: Record, truncation: NoRow | None) -> Record | NoRow | None:
    """Return the changed row beside its event, or None if the event changes no row."""
    payload = event.payload
    if not isinstance(payload, dict):
        return NoRow(f"the value: found {shown(payload)}, wanted {WANTED}")
    op = payload.get("op")
    side = "before" if op == "d" else "after"
    row = payload.get(side)
    if op in ("c", "u", "r", "d") and isinstance(row, dict):
        schema = Schema("struct", fields={_ROW: event.schema.at([side]), _EVENT: event.schema})
        return Record({_ROW: row, _EVENT: _with_binlog(payload)}, schema, op == "d")
    if op == "t":
        return truncation
    return None if op == "m" else NoRow(f"the value: found {_problem(payload, side)}")


def _problem(payload: dict[str, Any], side: str) -> str:
    op = payload.get("op")
    if other := other_producer(payload):
        return f"{other[0]}, wanted {WANTED}; {other[1]}"
    if "op" not in payload:
        option = ', deleted="__deleted"' if "__deleted" in payload else ""
        return f"no op, as in an event that a transform has flattened, wanted {WANTED}; use KafkaConnect(…{option})"
    if op not in ("c", "u", "r", "d"):
        return f"op {shown(op)}, wanted {WANTED}"
    remedy = "; set the table's REPLICA IDENTITY to DEFAULT or FULL" if op == "d" else ""
    return f"{shown(payload.get(side))} as {side} of op {op}, wanted the source's row{remedy}"


def _with_binlog(payload: dict[str, Any]) -> dict[str, Any]:
    """Add `_binlog`: the file's number, then 19 digits of the position, then 10 digits of the row."""
    match payload.get("source"):
        case {"file": str(file), "pos": int(position), "row": int(row)}:
            name = _BINLOG_FILE.fullmatch(file)
            if name and 0 <= position < _POSITIONS and 0 <= row < _ROWS:
                return {**payload, "_binlog": (int(name[1]) * _POSITIONS + position) * _ROWS + row}
    return payload
