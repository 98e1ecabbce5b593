"""Converts the rows of a direct write to their declared Arrow types."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from ratchet.destinations.compatibility import as_rendered
from ratchet.errors import TransformError
from ratchet.formats.json.decoder import JsonDecoder
from ratchet.spec.columns import Column
from ratchet.spec.types import Json, is_document
from ratchet.values.arrow import arrow_schema


class TypedRows:
    """Decodes nested columns from their canonical text, so that a destination gets exactly what the checksum covers."""

    def __init__(self, columns: tuple[Column, ...], where: str):
        self._schema, self._where = arrow_schema(columns), where
        nested = (column for column in columns if is_document(column.type) and not isinstance(column.type, Json))
        self._decoders = {column.name: JsonDecoder((as_rendered(column),)) for column in nested}

    def __call__(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        columns = [self._typed(field, rows.column(field.name)) for field in self._schema]
        return pa.RecordBatch.from_arrays(columns, schema=self._schema)

    def _typed(self, field: pa.Field, values: pa.Array) -> pa.Array:
        if field.name not in self._decoders:
            return values.cast(field.type)
        objects = pc.binary_join_element_wise(f'{{"{field.name}":', pc.fill_null(values, "null"), "}", "")
        decoded = self._decoders[field.name].decode(objects.view(pa.binary()))
        if decoded.errors.null_count < len(values):
            raise TransformError(f"{self._where}: column {field.name} has a value that cannot be stored")
        return decoded.columns.column(0).view(field.type)
