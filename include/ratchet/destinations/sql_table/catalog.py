"""Creates and checks the tables in MySQL or MariaDB. DDL commits implicitly, so it never runs inside a delivery."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects import mysql
from sqlalchemy.exc import DBAPIError
from sqlalchemy.schema import CreateColumn, CreateTable

from ratchet.destinations.port import Owner, Presence, foreign_rows, missing_table
from ratchet.destinations.sql_table.config import MARKS
from ratchet.destinations.sql_table.flavors import Flavor
from ratchet.destinations.sql_table.types import column_type, key_lengths
from ratchet.errors import DestinationRefused
from ratchet.sinks.types import POSITION, TXID
from ratchet.spec.columns import Column

_DUPLICATE_COLUMN = 1060
_IN_TABLE = "where table_schema = :database and table_name = :table"
_ENGINE = sa.text(f"select coalesce(engine, table_type) from information_schema.tables {_IN_TABLE}")  # noqa: S608
_COLUMNS = sa.text(
    "select lower(column_name), concat_ws(' collate ', column_type, collation_name) "  # noqa: S608
    f"from information_schema.columns {_IN_TABLE}"
)
_UNIQUE = sa.text(
    "select group_concat(concat_ws(':', lower(column_name), sub_part)) "  # noqa: S608
    f"from information_schema.statistics {_IN_TABLE} and not non_unique group by index_name"
)


def marks_table(database: str, flavor: Flavor) -> sa.Table:
    """Define the table that has a commit marker for each destination in a database."""
    return sa.Table(
        MARKS,
        sa.MetaData(),
        sa.Column("name", mysql.VARCHAR(64), primary_key=True),
        *(sa.Column(name, mysql.TEXT, nullable=False) for name in ("pipeline", "sink", "destination")),
        *(sa.Column(name, mysql.BIGINT, nullable=False) for name in ("step", "token")),
        schema=sa.quoted_name(database, True),
        **_options(flavor),
    )


def rows_table(place: tuple[str, str], owner: Owner, columns: Sequence[Column], flavor: Flavor) -> sa.Table:
    """Define a destination table. Names are quoted, because each server version reserves more words."""
    lengths, required = key_lengths(owner.key), {column.name for column in (*owner.key, *owner.added)}
    definitions = (
        sa.Column(
            c.name,
            column_type(c, lengths.get(c.name), flavor.collation),
            nullable=c.name not in required,
            autoincrement=False,
            quote=True,
        )
        for c in columns
    )
    key = sa.PrimaryKeyConstraint(*(column.name for column in owner.key or (TXID, *POSITION)))
    return sa.Table(
        place[1], sa.MetaData(), *definitions, key, schema=place[0], quote=True, quote_schema=True, **_options(flavor)
    )


def exists(conn: sa.Connection, table: sa.Table, where: str) -> bool:
    """Return whether the table exists. Raises DestinationRefused if it has no transactions."""
    engine = conn.execute(_ENGINE, _place(table)).scalar()
    if engine not in (None, "InnoDB"):
        raise DestinationRefused(
            f"{where}: {table.name} is a {engine} table, which cannot roll back a delivery; nothing was sent. Convert "
            "it to InnoDB."
        )
    return engine is not None


def presence(conn: sa.Connection, table: sa.Table, where: str) -> Presence:
    """Report whether a destination table exists and has rows."""
    if not exists(conn, table, where):
        return Presence.MISSING
    if conn.execute(sa.select(1).select_from(table).limit(1)).first() is None:
        return Presence.EMPTY
    return Presence.ROWS if TXID.name in conn.execute(_COLUMNS, _place(table)).scalars().all() else Presence.FOREIGN


def create(conn: sa.Connection, table: sa.Table, where: str) -> None:
    """Create the table if it is missing. IF NOT EXISTS alone would need the privilege for an existing one too."""
    if not exists(conn, table, where):
        conn.execute(CreateTable(table, if_not_exists=True))


def extend(conn: sa.Connection, table: sa.Table, owner: Owner, where: str) -> None:
    """Add missing columns. Raises DestinationRefused if the table could change, merge or lose rows."""
    if not exists(conn, table, where):
        raise missing_table(where)
    existing: dict[str, str] = {name: kind for name, kind in conn.execute(_COLUMNS, _place(table))}
    if TXID.name not in existing and presence(conn, table, where) is Presence.FOREIGN:
        raise foreign_rows(where)
    renamed = dict(owner.renamed)
    for column in table.columns:
        actual, wanted = existing.get(column.name.lower()), column.type.compile(conn.dialect)
        if actual is None and renamed.get(column.name, "").lower() in existing:
            raise DestinationRefused(
                f"{where} has no column {column.name} (renamed from {renamed[column.name]}). Rename it there too."
            )
        if actual is None:
            _add_column(conn, column)
        elif _normalized(actual) != _normalized(wanted):
            raise DestinationRefused(
                f"{where}: column {column.name} is {actual}, but the sink writes {wanted.lower()}; nothing was sent. "
                "Change its type in the destination."
            )
    key = {column.name.lower() for column in owner.key}
    # With a second unique index, ON DUPLICATE KEY UPDATE could overwrite the row of another key.
    if key and [set(index.split(",")) for index in conn.execute(_UNIQUE, _place(table)).scalars()] != [key]:
        raise DestinationRefused(
            f"{where} must have exactly one unique index, on ({', '.join(sorted(key))}); nothing was sent. Correct its "
            "indexes."
        )


def _add_column(conn: sa.Connection, column: sa.Column[Any]) -> None:
    name, definition = conn.dialect.identifier_preparer.format_table(column.table), CreateColumn(column).compile(conn)
    try:
        conn.exec_driver_sql(f"alter table {name} add column {definition}")
    except DBAPIError as error:
        # A concurrent sender may have added it, and MySQL has no ADD COLUMN IF NOT EXISTS.
        if getattr(error.orig, "args", ())[:1] != (_DUPLICATE_COLUMN,):
            raise


def _options(flavor: Flavor) -> dict[str, Any]:
    return {"mysql_engine": "InnoDB", "mysql_row_format": "DYNAMIC", "mysql_collate": flavor.collation}


def _place(table: sa.Table) -> dict[str, str]:
    return {"database": str(table.schema), "table": str(table.name)}


def _normalized(kind: str) -> str:
    """Remove differences in spelling, and the display width of integers."""
    return re.sub(r"(?<=int)(eger|\(\d+\))|\s", "", kind.lower())
