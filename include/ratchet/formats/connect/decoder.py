"""The decoder of the `KafkaConnect` format."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

import pyarrow as pa

from ratchet.formats.connect.columns import ConnectColumns, Record
from ratchet.formats.connect.config import Settings
from ratchet.formats.connect.producers import is_change_event
from ratchet.formats.connect.records import parser
from ratchet.formats.connect.schema import Schema
from ratchet.formats.connect.signs import grouped, of_flattened
from ratchet.formats.json.paths import path_of, paths_of
from ratchet.formats.objects import shown
from ratchet.formats.port import Decoded, NoRow, Use
from ratchet.spec.columns import Column
from ratchet.spec.types import Timestamp

WANTED = "one Kafka Connect record"
_EVENT_TIME = re.compile(r"__(source_)?ts_[mun]s")
_TRUE, _FALSE = (True, "true"), (False, "false")


class ConnectDecoder:
    """Reads one row from each record. `deleted` names the field that marks deletions."""

    def __init__(
        self,
        columns: tuple[Column, ...],
        settings: Settings,
        use: Use,
        registry: str | None = None,
        deleted: str | None = None,
    ):
        self.columns, self._deleted, self._is_key = columns, deleted, use.part == "key"
        self._fields = sorted([path[0] for path in paths_of(column)] for column in columns if path_of(column))
        """The top-level names of each column's field."""
        self._names = {name for names in self._fields for name in names}
        self._documents = {column.name for column in columns if not path_of(column)}
        self._parse = parser(registry, use, WANTED)
        columns = tuple(map(_without_zone_if_metadata, columns))
        deletions = use.deletions if deleted else None
        self._rows = ConnectColumns(
            columns, WANTED, settings, deletions, (), self._documents, marks_unchanged=use.mirrored
        )

    def decode(self, values: pa.BinaryArray, headers: pa.ListArray | None = None) -> Decoded:
        records = self._parse(values, headers)
        decoded = self._rows.decoded([each if isinstance(each, NoRow) else self._checked(each) for each in records])
        if self._is_key:
            return decoded
        return replace(decoded, traits=grouped(records, of_flattened))

    def all_fields(self, values: pa.BinaryArray, headers: pa.ListArray | None) -> list[object]:
        return [each if isinstance(each, NoRow) else each.payload for each in self._parse(values, headers)]

    def sample_rows(self, values: pa.BinaryArray, headers: pa.ListArray | None) -> Iterator[Record]:
        """Yield the rows of valid values without their deletion marker."""
        for record in self._parse(values, headers):
            if isinstance(record, Record) and isinstance(record.payload, dict):
                record.payload.pop(self._deleted, None)
                yield record

    def _checked(self, record: Record) -> Record | NoRow:
        payload = record.payload
        if not isinstance(payload, dict):
            if len(self.columns) - len(self._documents) != 1 or payload is None:
                return record
            # ExtractField leaves a bare value, typically as the key.
            name = self._fields[0][0]
            return Record({name: payload}, Schema("struct", fields={name: record.schema}))
        if is_change_event(payload) and self._names.isdisjoint(("before", "after", "op")):
            return NoRow(f"the value: found a whole change event, wanted {WANTED}; read it with Debezium(…)")
        if self._is_key:
            # A misspelled key column would be null in every record, and an Upsert would keep only one row.
            for names in filter(payload.keys().isdisjoint, self._fields):
                wanted = " or ".join(map(shown, dict.fromkeys(names)))
                return NoRow(f"the value: found the fields {shown(', '.join(payload))}, wanted a field {wanted}")
        if self._deleted is not None:
            marker = payload.get(self._deleted)
            if marker not in _TRUE + _FALSE:
                return NoRow(f"the value: found {shown(marker)} as {shown(self._deleted)}, wanted true or false")
            return Record(payload, record.schema, marker in _TRUE)
        if payload.get("__deleted") in _TRUE and "__deleted" not in self._names:
            return NoRow('the value: found a deletion, wanted a row; set deleted="__deleted", or declare that field')
        return record


def _without_zone_if_metadata(column: Column) -> Column:
    """`ExtractNewRecordState` adds fields such as `__source_ts_ms`, which are instants."""
    if isinstance(column.type, Timestamp) and _EVENT_TIME.fullmatch(path_of(column)[0]):
        return replace(column, type=replace(column.type, zone=None))
    return column
