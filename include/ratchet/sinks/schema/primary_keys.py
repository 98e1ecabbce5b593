"""A keyed sink's key constraint: a primary key if the table was created without nullable keys, and otherwise UNIQUE."""

from __future__ import annotations

from typing import LiteralString

from psycopg import errors, sql
from sqlalchemy import Connection

from ratchet.errors import NotMigrated
from ratchet.ledger.database.replication import set_full_identity
from ratchet.sinks import catalog
from ratchet.sinks.port import Sink

_CONSTRAINT = """
select conname, conindid, array(
    select attname from unnest(conkey) with ordinality k (number, place)
    join pg_attribute on attrelid = conrelid and attnum = number order by place)
from pg_constraint where conrelid = %s::regclass and contype = %s
"""
_FOREIGN_KEYS = """
select format('alter table %%s drop constraint %%I', conrelid::regclass, conname),
    format('alter table %%1$s add constraint %%2$I %%3$s; comment on constraint %%2$I on %%1$s is %%4$L',
        conrelid::regclass, conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint'))
from pg_constraint where contype = 'f' and conindid = %s and conparentid = 0
"""
_IS_IDENTITY = "select 1 from pg_class where oid = %s::regclass and relreplident = 'd'"


def promote(conn: Connection, sink: Sink) -> bool:
    """Make a new table's key its primary key, and return whether the key allows that."""
    if not sink.key_columns or any(column.nullable for column in sink.key_columns):
        return False
    return _replace(conn, sink, sink.key_names[0], "u", "primary key")


def prepare_nullable(conn: Connection, sink: Sink, column: str) -> None:
    """Replace a primary key that has this column with a unique constraint. Foreign keys to it remain."""
    try:
        is_replaced = _replace(conn, sink, column, "p", "unique nulls not distinct")
    except (errors.DependentObjectsStillExist, errors.InsufficientPrivilege) as error:
        cause = "; ".join((error.diag.message_detail or str(error)).splitlines())
        raise NotMigrated(
            f"sink {sink.name!r}: cannot allow nulls in {column}, because its primary key is in use ({cause}). Drop "
            "the dependent views or foreign keys, migrate, and create them again."
        ) from error
    if is_replaced and catalog.driver(conn).execute(_IS_IDENTITY, [sql.Identifier(*sink.table).as_string()]).rowcount:
        set_full_identity(conn, sink.table)


def _replace(conn: Connection, sink: Sink, column: str, old_type: str, new_type: LiteralString) -> bool:
    driver, table = catalog.driver(conn), sql.Identifier(*sink.table)
    name, index, columns = driver.execute(_CONSTRAINT, [table.as_string(), old_type]).fetchone() or ("", 0, ())
    if column not in columns:
        return False
    foreign_keys = driver.execute(_FOREIGN_KEYS, [index]).fetchall()
    for drop, _ in foreign_keys:
        driver.execute(drop)
    statement = sql.SQL("alter table {0} drop constraint {1}, add constraint {1} {2} ({3})")
    key = sql.SQL(", ").join(map(sql.Identifier, columns))
    driver.execute(statement.format(table, sql.Identifier(name), sql.SQL(new_type), key))
    for _, restore in foreign_keys:
        driver.execute(restore)
    return True
