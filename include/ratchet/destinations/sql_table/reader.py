"""Reads the rows of a MySQL or MariaDB table back."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any

import pyarrow as pa
import sqlalchemy as sa

from ratchet.destinations import text_values
from ratchet.destinations.reader import BATCH_BYTES, Reader
from ratchet.destinations.sql_table.flavors import Flavor
from ratchet.sinks.types import TXID
from ratchet.spec.columns import Column
from ratchet.spec.types import Binary, Boolean, Date, Decimal, Floating, Integer, Time, Timestamp, as_stored

_FIRST_ROWS, _MAX_ROWS = 16, 8192
_LONGEST_IDLE_SECONDS = 2_147_483
"""The highest timeout that the servers accept on every platform."""
_TXID = sa.column(TXID.name)


def begin_snapshot(conn: sa.Connection, flavor: Flavor) -> None:
    """Make a new transaction see one version throughout, for as long as it takes."""
    conn.exec_driver_sql(f"set session {flavor.idle_timeout} = {_LONGEST_IDLE_SECONDS}")
    conn.exec_driver_sql("set transaction isolation level repeatable read, read only")


class SqlTableReader(Reader):
    """A table in the snapshot of a transaction."""

    def __init__(self, conn: sa.Connection, place: tuple[str, str]):
        self._conn = conn
        self._table = sa.table(sa.quoted_name(place[1], True), schema=sa.quoted_name(place[0], True))

    def counts(self) -> list[tuple[int, int]]:
        query = sa.select(_TXID, sa.func.count()).select_from(self._table).where(_TXID.is_not(None)).group_by(_TXID)
        return [(txid, rows) for txid, rows in self._conn.execute(query)]

    def rows(self, columns: Sequence[Column], first: int | None) -> Generator[pa.RecordBatch]:
        with self._conn.execute(sa.select(sa.text("*")).select_from(self._table).limit(0)) as empty:
            existing = set(map(str.lower, empty.keys()))
        stored = [column for column in columns if column.name.lower() in existing]
        query = sa.select(*map(_expression, stored)).select_from(self._table)
        query = query if first is None else query.where(_TXID >= first)
        with self._conn.execute(query, execution_options={"stream_results": True}) as result:
            size = _FIRST_ROWS
            while rows := result.fetchmany(size):
                pairs = zip(stored, zip(*rows, strict=True), strict=True)
                batch = pa.record_batch({column.name: _array(column, cells) for column, cells in pairs})
                size = min(_MAX_ROWS, 1 + len(batch) * BATCH_BYTES // batch.nbytes)
                yield batch


def _expression(column: Column) -> sa.ColumnElement[Any]:
    value = sa.column(sa.quoted_name(column.name, True))
    match column.type:
        case Floating():
            # The server prints only six digits of a FLOAT, but all those of a DOUBLE.
            return value * sa.literal_column("1e0")
        case Timestamp():
            return sa.func.concat(value, "Z")
        case Boolean() | Integer() | Decimal() | Date() | Time():
            return sa.cast(value, sa.CHAR)
        case _:
            return value


def _array(column: Column, cells: Sequence[object]) -> pa.Array:
    if isinstance(column.type, Floating | Binary):
        return pa.array(cells)
    return text_values.parse(as_stored(column.type), pa.array(cells, pa.string()))
