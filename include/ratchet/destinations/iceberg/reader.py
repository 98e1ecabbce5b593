"""Reads the rows of an Iceberg table back.

pyiceberg's scan reads all files ahead of its consumer, and turns a null array of structs into an empty one. It is used
only for single files that need more than a choice of columns.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence

import pyarrow as pa
from pyiceberg.expressions import AlwaysTrue, GreaterThanOrEqual
from pyiceberg.io.pyarrow import PYARROW_PARQUET_FIELD_ID_KEY, ArrowScan
from pyiceberg.manifest import FileFormat
from pyiceberg.schema import Schema
from pyiceberg.table import FileScanTask, Table

from ratchet.destinations.iceberg.types import name_of
from ratchet.destinations.reader import Reader
from ratchet.destinations.storage.parquet_batches import open_parquet, read_batches
from ratchet.sinks.types import TXID
from ratchet.spec.columns import Column


class IcebergReader(Reader):
    """The snapshot at which a table was loaded."""

    def __init__(self, table: Table):
        self._table = table

    def rows(self, columns: Sequence[Column], first: int | None) -> Generator[pa.RecordBatch]:
        names = {name_of(column): column.name for column in columns}
        schema = Schema(*(field for field in self._table.schema().fields if field.name in names))
        since = AlwaysTrue() if first is None else GreaterThanOrEqual(TXID.name, first)  # pyright: ignore[reportCallIssue]
        for task in self._table.scan(since).plan_files():
            for batch in self._read(task, schema):
                yield batch.rename_columns([names[name] for name in batch.schema.names])

    def _read(self, task: FileScanTask, schema: Schema) -> Iterator[pa.RecordBatch]:
        if task.file.file_format == FileFormat.PARQUET and not task.delete_files:
            with self._table.io.new_input(task.file.file_path).open() as source, open_parquet(source) as file:
                stored = {_id_of(field): field for field in file.schema_arrow}
                if None not in stored:
                    fields = [_renamed(stored[f.field_id], schema) for f in schema.fields if f.field_id in stored]
                    names = [stored[f.field_id].name for f in schema.fields if f.field_id in stored]
                    for batch in read_batches(file, names):
                        pairs = zip(fields, names, strict=True)
                        yield pa.record_batch({field.name: batch[name].view(field.type) for field, name in pairs})
                    return
        yield from ArrowScan(self._table.metadata, self._table.io, schema, AlwaysTrue()).to_record_batches([task])


def _id_of(field: pa.Field) -> int | None:
    number = (field.metadata or {}).get(PYARROW_PARQUET_FIELD_ID_KEY)
    return None if number is None else int(number)


def _renamed(field: pa.Field, schema: Schema) -> pa.Field:
    """Give a file's field and its members the names that their ids have in the table."""
    kind, number = field.type, _id_of(field)
    if pa.types.is_struct(kind):
        kind = pa.struct([_renamed(member, schema) for member in kind])
    elif pa.types.is_map(kind):
        kind = pa.map_(kind.key_field, _renamed(kind.item_field, schema))
    elif pa.types.is_list(kind) or pa.types.is_large_list(kind):
        kind = (pa.list_ if pa.types.is_list(kind) else pa.large_list)(_renamed(kind.value_field, schema))
    is_dropped = number is None or schema.find_column_name(number) is None
    return pa.field(f"_dropped_{number}" if is_dropped else schema.find_field(number or 0).name, kind)
