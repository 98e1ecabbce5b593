"""Gives the text that readers see the database's collation.

Everything that ratchet sorts keeps `COLLATE "C"`: keys, orders, minima, maxima, and a keyed sink's deltas. A database's
collation is always deterministic, so equality and hashes do not change, and PostgreSQL prefers "C" where both meet.
"""

from __future__ import annotations

from typing import Literal

from psycopg import sql
from sqlalchemy import Connection, Table

from ratchet.sinks import catalog
from ratchet.sinks.port import Sink

Collation = Literal["C", "database"]


def unsorted_text(sink: Sink, table: Table) -> list[str]:
    """Return the table's columns that can have either collation."""
    return sink.unsorted_text if catalog.relation_of(table) == catalog.relation_of(sink.tables[0]) else []


def new_default_columns(conn: Connection, sink: Sink, table: Table, declared: Collation) -> list[str]:
    """Return the missing columns that get the database's collation. A table that has text keeps its own."""
    existing, names = catalog.columns(conn, catalog.relation_of(table)), unsorted_text(sink, table)
    types = [column.type for name, column in existing.items() if name in names or name not in table.c]
    text_type = next((each for each in types if each.partition(" ")[0] == "TEXT"), None)
    is_default = text_type == "TEXT" if text_type else declared == "database"
    return [name for name in names if is_default and name not in existing]


def set_default(conn: Connection, table: Table, names: list[str]) -> None:
    """Change the collation of new columns, which does not rewrite the table."""
    if clauses := [sql.SQL("alter column {} type text").format(sql.Identifier(name)) for name in names]:
        relation = sql.Identifier(*catalog.relation_of(table))
        catalog.driver(conn).execute(sql.SQL("alter table {} {}").format(relation, sql.SQL(", ").join(clauses)))
