"""Reads the rows of a Delta Lake table back.

delta-rs reads Spark's INT96 timestamps as nanoseconds, which overflow after the year 2262. Its query engine is
therefore used only for tables whose files need interpreting, such as those with deletion vectors or mapped columns.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from urllib.parse import unquote

import pyarrow as pa
from deltalake import DeltaTable, QueryBuilder
from deltalake.fs import DeltaStorageHandler

from ratchet.destinations.delta_lake.storage import Storage
from ratchet.destinations.reader import Reader
from ratchet.destinations.storage.parquet_batches import open_parquet, read_batches
from ratchet.spec.columns import Column


class DeltaLakeReader(Reader):
    """The version at which a table was loaded."""

    def __init__(self, table: DeltaTable, storage: Storage):
        self._table, self._storage = table, storage

    def rows(self, columns: Sequence[Column], first: int | None) -> Generator[pa.RecordBatch]:
        wanted = {column.name for column in columns}
        schema = pa.schema([field for field in pa.schema(self._table.schema().to_arrow()) if field.name in wanted])
        protocol = self._table.protocol()
        is_plain = protocol.min_reader_version == 1 or protocol.reader_features == ["timestampNtz"]
        yield from (self._read_files if is_plain else self._query)(schema, first)

    def _read_files(self, schema: pa.Schema, first: int | None) -> Iterator[pa.RecordBatch]:
        files = pa.table(self._table.get_add_actions()).flatten()
        storage = DeltaStorageHandler(self._storage.place, self._storage.options)
        partitions = [name for name in self._table.metadata().partition_columns if name in schema.names]
        newest = files["max._txid"].to_pylist() if "max._txid" in files.column_names else [None] * len(files)
        for index, txid in enumerate(newest):
            if first is not None and txid is not None and txid < first:
                continue
            with storage.open_input_file(unquote(files["path"][index].as_py())) as source, open_parquet(source) as file:
                for batch in read_batches(file, [name for name in schema.names if name not in partitions]):
                    for name in partitions:
                        batch = batch.append_column(name, pa.repeat(files[f"partition.{name}"][index], len(batch)))
                    yield batch

    def _query(self, schema: pa.Schema, first: int | None) -> Iterator[pa.RecordBatch]:
        names = ", ".join(f'"{name}"' for name in schema.names)
        condition = "" if first is None else f" where _txid >= {first:d}"
        query = f"select {names} from sink{condition}"  # noqa: S608 (validated names and a number)
        for batch in QueryBuilder().register("sink", self._table).execute(query):
            # The query engine returns string views, which few of Arrow's functions accept.
            yield pa.record_batch(batch).cast(schema)
