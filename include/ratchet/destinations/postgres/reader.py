"""Reads rows back from PostgreSQL: those of a Table destination, and those of the sink that they are compared with."""

from __future__ import annotations

from collections.abc import Generator, Sequence

import pyarrow as pa
from psycopg import sql
from sqlalchemy import Connection

from ratchet.destinations import sql_encoding, text_values
from ratchet.destinations.arrow_rows import read_csv
from ratchet.destinations.content import UTF8
from ratchet.destinations.reader import BATCH_BYTES, Reader
from ratchet.ledger.connection import bound, driver_of
from ratchet.ledger.work import Relation
from ratchet.sinks import catalog
from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Binary, Date, Timestamp, Type, is_document


def begin_snapshot(conn: Connection) -> None:
    """Make a new transaction see one version throughout, for as long as it takes."""
    conn.exec_driver_sql("set transaction isolation level repeatable read, read only")
    bound(conn, 0, "local")


class PostgresReader(Reader):
    """A table in the snapshot of a transaction."""

    def __init__(self, conn: Connection, relation: Relation):
        self._conn, self._relation = conn, relation

    def counts(self) -> list[tuple[int, int]]:
        return count_rows(self._conn, sql.Identifier(*self._relation))

    def rows(self, columns: Sequence[Column], first: int | None) -> Generator[pa.RecordBatch]:
        existing = catalog.columns(self._conn, self._relation)
        condition = sql.SQL("true") if first is None else sql.SQL("_txid >= {}").format(first)
        stored = [column for column in columns if column.name in existing]
        yield from read_rows(self._conn, sql.Identifier(*self._relation), stored, condition)


def count_rows(conn: Connection, rows: sql.Composable) -> list[tuple[int, int]]:
    """Count the rows of a FROM item by txid."""
    query = sql.SQL("select _txid, count(*) from {} where _txid is not null group by 1")
    return driver_of(conn).execute(query.format(rows)).fetchall()


def read_rows(
    conn: Connection, rows: sql.Composable, columns: Sequence[Column], condition: sql.Composable
) -> Generator[pa.RecordBatch]:
    """Stream the matching rows of a FROM item. Unlike a delivery, this accepts every value that a sink can hold."""
    # A number goes first, because the CSV reader would strip a byte-order mark from a leading string.
    texts = [sql.Literal(0), *(_text(column.type, sql.Identifier(column.name)) for column in columns)]
    statement = sql.SQL("copy (select {} from {} where {}) to stdout (format csv)")
    with driver_of(conn).cursor() as cursor:
        cursor.execute(UTF8)
        cursor.execute("set local extra_float_digits = 1")
        with cursor.copy(statement.format(sql.SQL(", ").join(texts), rows, condition)) as lines:
            chunk = bytearray()
            for line in lines:
                chunk += line
                if len(chunk) >= BATCH_BYTES:
                    yield _parse(bytes(chunk), columns)
                    chunk.clear()
    if chunk:
        yield _parse(bytes(chunk), columns)


def _parse(chunk: bytes, columns: Sequence[Column]) -> pa.RecordBatch:
    names = ["", *(column.name for column in columns)]
    texts = read_csv(chunk, names, [pa.string()] * len(names), "PostgreSQL")
    return pa.record_batch({c.name: text_values.parse(c.type, texts[c.name], since_epoch=True) for c in columns})


def _text(kind: Type, value: sql.Composable) -> sql.Composable:
    match kind:
        case Array(Date() | Binary() as element):
            return sql.SQL(
                "case when {0} is not null then to_json(array(select {1} from unnest({0}) "
                "with ordinality _u(_e, _i) order by _i)) end"
            ).format(value, _text(element, sql.SQL("_e")))
        case Array() if not is_document(kind):
            return sql.SQL("to_json({})").format(value)
        case Date() | Timestamp():
            return sql_encoding.number_of(kind, value)
        case Binary():
            return sql.SQL("encode({}, 'base64')").format(value)
        case _:
            return sql.SQL("{}::text").format(value)
