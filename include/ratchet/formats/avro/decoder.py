"""The Avro decoder.

The reference path scans a value, parses it with fastavro and converts it with `formats.objects`. Without a reader's
schema, scalar columns are built directly from the scan, and only uncertain values take the reference path.
"""

# pyarrow generates its compute functions at import time.
# pyright: reportAttributeAccessIssue=false

from __future__ import annotations

from io import BytesIO
from typing import Any

import numpy as np
import pyarrow as pa
from fastavro import schemaless_reader
from fastavro.read import SchemaResolutionError
from numpy.typing import NDArray

from ratchet.formats.avro.columns import vector
from ratchet.formats.avro.program import Leaf, Program
from ratchet.formats.avro.schema import Schema, reader_of, schema_of
from ratchet.formats.binary import Unreadable
from ratchet.formats.columnar.arrays import Rows, Vector
from ratchet.formats.columnar.scan import Batch, Schemas, Walked, WalkedDecoder, WrittenSo
from ratchet.formats.connect import schema as connect
from ratchet.formats.connect.columns import ConnectColumns, Record
from ratchet.formats.json.structs import path_of
from ratchet.formats.object_columns import ObjectColumns
from ratchet.formats.port import Decoded, NoRow
from ratchet.formats.registry.client import Registered, Registry, SchemaId
from ratchet.formats.registry.framing import Framing
from ratchet.spec.columns import Column
from ratchet.spec.types import Integer, String, Type
from ratchet.values.arrow import arrow_type
from ratchet.values.unfit import excerpt

WANTED = "one Avro record"
_NONE: Rows = np.empty(0, np.int64)
_SHOWN = 100


class Written:
    """Reads the values of one writer's schema, resolving them against the reader's schema if there is one.

    `label` names the schema in errors. Raises InvalidSchema.
    """

    def __init__(self, schema: Schema, reader: Schema | None, columns: tuple[Column, ...], said: str | None = None):
        self.schema, self._reader, self._columns = schema, reader, columns
        self._said = said or excerpt(schema.name)[:_SHOWN]
        self.program = Program(schema)
        read = reader or schema
        only = path_of(columns[0]) if len(columns) == 1 else ()
        self._wrap = only[0] if len(only) == 1 and not read.is_record else None
        root = connect.from_avro(schema, reader)
        self.connect_schema = root if self._wrap is None else connect.Schema("struct", fields={self._wrap: root})
        self.converts = any(_needs_conversion(c.type, self.connect_schema.at(path_of(c))) for c in columns)
        """Whether a column takes a field that has a logical type of Kafka Connect."""
        self._leaves = self._at_once() if reader is None and (schema.is_record or self._wrap) else None

    def _at_once(self) -> list[Leaf | None] | None:
        """Return each column's leaf (None for a missing field), or None if any column needs fastavro."""
        paths = [() if self._wrap else path_of(column) for column in self._columns]
        leaves = [self.program.leaf(path) for path in paths]
        is_lost = any(leaf is None and self.program.has(path) for leaf, path in zip(leaves, paths, strict=True))
        return None if is_lost else leaves

    def walked(self, data: NDArray[np.uint8], starts: Rows, ends: Rows) -> Walked:
        return self.program.walked(data, starts, ends)

    def vectors(self, walked: Walked, data: NDArray[np.uint8]) -> list[Vector] | None:
        if self._leaves is None:
            return None
        absent = len(walked.faults)
        return [
            Vector(pa.nulls(absent, arrow_type(column.type)), _NONE, _NONE)
            if leaf is None
            else vector(column.type, leaf, walked, data)
            for column, leaf in zip(self._columns, self._leaves, strict=True)
        ]

    def fault(self, walked: Walked, i: int, size: int) -> NoRow:
        return NoRow(
            f"the value: found {size} bytes that are no {self._said} ({self.program.said(walked.faults[i])}), wanted "
            f"{WANTED}"
        )

    def value(self, data: bytes) -> object:
        """Parse a value that passed the scan. Returns NoRow if fastavro rejects it."""
        try:
            found: object = schemaless_reader(
                BytesIO(data), self.schema.root, None if self._reader is None else self._reader.root
            )
        except SchemaResolutionError as error:
            assert self._reader is not None, "without a reader's schema nothing is resolved"
            return NoRow(
                f"the value: {self._said} does not resolve to the reader's schema "
                f"{excerpt(self._reader.name)[:_SHOWN]}: {excerpt(str(error))}"
            )
        except (ValueError, TypeError, LookupError, EOFError, ArithmeticError, RecursionError) as error:
            return NoRow(f"the value: found no {self._said} ({excerpt(str(error))}), wanted {WANTED}")
        return found if self._wrap is None else {self._wrap: found}


class RegisteredSchemas:
    """Looks up each value's schema in the schema registry."""

    def __init__(self, registry: Registry, framing: Framing, reader: str | None, columns: tuple[Column, ...]):
        self._registry, self._framing, self._columns = registry, framing, columns
        self._reader = None if reader is None else reader_of(reader)
        self._known: dict[SchemaId, Written | NoRow] = {}
        """Invalid schemas are cached too. Unknown ids are not, because they may exist by the next batch."""

    def written(self, values: pa.BinaryArray, headers: pa.ListArray | None) -> list[tuple[Written, int] | NoRow]:
        missing: dict[SchemaId, NoRow] = {}
        found: list[tuple[Written, int] | NoRow] = []
        for framed in self._framing.framed(values, headers):
            if isinstance(framed, NoRow):
                found.append(framed)
                continue
            of = self._of(framed.schema, missing)
            found.append(of if isinstance(of, NoRow) else (of, framed.start))
        return found

    def _of(self, number: SchemaId, missing: dict[SchemaId, NoRow]) -> Written | NoRow:
        known = self._known.get(number) or missing.get(number)
        if known is None:
            try:
                known = self._known[number] = self._usable(number, self._registry.schema(number))
            except NoRow as reason:
                known = missing[number] = reason
        return known

    def _usable(self, number: SchemaId, registered: Registered) -> Written | NoRow:
        if registered.kind != "AVRO":
            return NoRow(f"the value: schema {number} is of {excerpt(registered.kind)}, wanted one of Avro")
        try:
            schema = schema_of(registered.text, [each.text for each in registered.behind()])
            return Written(schema, self._reader, self._columns, f"{excerpt(schema.name)[:_SHOWN]} by schema {number}")
        except Unreadable as error:
            return NoRow(f"the value: schema {number} cannot be used: {excerpt(str(error))}")


class AvroDecoder(WalkedDecoder):
    def __init__(self, columns: tuple[Column, ...], schemas: Schemas[WrittenSo]):
        super().__init__(columns, schemas, ObjectColumns(columns, WANTED))
        self._connect = ConnectColumns(columns, WANTED, None)

    def decode_batch(self, batch: Batch[Any]) -> Decoded:
        if any(written.converts for written in batch.groups):
            return self._connect.decoded(connect_records(batch))
        return super().decode_batch(batch)


def connect_records(batch: Batch[Written]) -> list[Record | NoRow]:
    """Return each value with the Kafka Connect form of its writer's schema."""
    values = enumerate(map(batch.value, range(len(batch))))
    return [
        value if isinstance(value, NoRow) else Record(value, batch.written(i).connect_schema) for i, value in values
    ]


def _needs_conversion(kind: Type, schema: connect.Schema) -> bool:
    unchanged = isinstance(kind, Integer | String) and schema.logical != "decimal" and not schema.branches
    return not unchanged and schema.has_logical_types()
