"""The column type for each declared type, and the expression that reads its value from PostgreSQL."""

from __future__ import annotations

from collections.abc import Sequence

from psycopg import sql
from sqlalchemy.dialects import mysql
from sqlalchemy.types import TypeEngine

from ratchet.destinations import sql_encoding
from ratchet.spec.columns import Column
from ratchet.spec.types import (
    Binary,
    Boolean,
    Date,
    Decimal,
    Floating,
    Integer,
    String,
    Time,
    Timestamp,
    Uuid,
    is_scalar,
)

_INDEX_BYTES = 3072
_FIXED_BYTES = 144
"""The most that a key column of another type takes, which is a UUID."""


def key_lengths(key: Sequence[Column]) -> dict[str, int]:
    """Share InnoDB's index size among the key's strings (in characters) and binary columns (in bytes)."""
    variable = [column for column in key if isinstance(column.type, String | Binary)]
    share = (_INDEX_BYTES - _FIXED_BYTES * (len(key) - len(variable))) // max(1, len(variable))
    return {column.name: share // 4 if isinstance(column.type, String) else share for column in variable}


def column_type(column: Column, key_length: int | None, collation: str) -> TypeEngine[object]:
    """Return the type that holds a column's values exactly. Arrays and documents are JSON text."""
    kind: TypeEngine  # pyright: ignore[reportMissingTypeArgument]
    match column.type:
        case Boolean():
            kind = mysql.TINYINT(1)
        case Integer(bits):
            kind = {16: mysql.SMALLINT, 32: mysql.INTEGER, 64: mysql.BIGINT}[bits]()
        case Floating(bits):
            kind = mysql.FLOAT() if bits == 32 else mysql.DOUBLE()
        case Decimal(precision, scale):
            kind = mysql.DECIMAL(precision, scale)
        case Date():
            kind = mysql.DATE()
        case Time():
            kind = mysql.TIME(fsp=6)
        case Timestamp():
            kind = mysql.DATETIME(fsp=6)
        case Binary():
            kind = mysql.VARBINARY(key_length) if key_length else mysql.LONGBLOB()
        case Uuid():
            kind = mysql.CHAR(36, collation=collation)
        case _:
            kind = mysql.VARCHAR(key_length, collation=collation) if key_length else mysql.LONGTEXT(collation=collation)
    return kind


def expression(column: Column) -> sql.Composable:
    """Select a value in a form that the driver sends without loss. Timestamps are in UTC."""
    name = sql.Identifier(column.name)
    match column.type:
        case Timestamp():
            return sql.SQL("({} at time zone 'UTC')::text").format(name)
        case Date() | Time() | Uuid() | Decimal():
            return sql.SQL("{}::text").format(name)
        case Floating():
            return sql.SQL("{}::float8").format(name)
        case kind:
            return name if is_scalar(kind) else sql_encoding.json_value(column)
