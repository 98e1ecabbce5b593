"""Reads the rows of a Delta Lake table back."""

from __future__ import annotations

from collections.abc import Generator, Sequence

import pyarrow as pa
from deltalake import DeltaTable, QueryBuilder

from ratchet.destinations.reader import Reader
from ratchet.spec.columns import Column


class DeltaLakeReader(Reader):
    """The version at which a table was loaded."""

    def __init__(self, table: DeltaTable):
        self._table = table

    def rows(self, columns: Sequence[Column], first: int | None) -> Generator[pa.RecordBatch]:
        wanted = {column.name for column in columns}
        schema = pa.schema([field for field in pa.schema(self._table.schema().to_arrow()) if field.name in wanted])
        names = ", ".join(f'"{name}"' for name in schema.names)
        condition = "" if first is None else f" where _txid >= {first:d}"
        query = f"select {names} from sink{condition}"  # noqa: S608 (validated names and a number)
        for batch in QueryBuilder().register("sink", self._table).execute(query):
            # The query engine returns string views, which few of Arrow's functions accept.
            yield pa.record_batch(batch).cast(schema)
