"""Writes Arrow batches into a plain table by binary COPY."""

from __future__ import annotations

import psycopg
import pyarrow as pa
from psycopg import sql

from benchmarks.backlog import COLUMNS
from ratchet.sinks.encoding.binary import encoder_of
from ratchet.spec.columns import parse_columns


def copy_rows(conn: psycopg.Connection, table: str, batch: pa.RecordBatch) -> None:
    """Send one batch, whose columns are named as the table's."""
    columns = sql.SQL(", ").join(map(sql.Identifier, batch.schema.names))
    statement = sql.SQL("copy {} ({}) from stdin (format binary)").format(sql.Identifier(table), columns)
    encoder = encoder_of(batch.schema, parse_columns(COLUMNS))
    with conn.cursor() as cursor, cursor.copy(statement) as copy:
        copy.write(encoder.write_header())
        copy.write(encoder.write_batch(batch))
        copy.write(encoder.finish())
