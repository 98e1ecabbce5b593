"""Queries of the PostgreSQL catalog about sink tables."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import sqlalchemy as sa
from sqlalchemy import Connection, Table

from ratchet.ledger.work import Relation
from ratchet.sinks.types import TXID

TABLES = ("r", "p", "f")
"""The `relkind` values of ordinary, partitioned and foreign tables."""
IS_SINK_KEY = (
    "(indisprimary and (select k.relname = (t.relname || '_key')::name or k.relname ~ '[$][0-9a-f]{8}$'"
    " from pg_class k, pg_class t where k.oid = indexrelid and t.oid = indrelid)"
    " and not exists (select from pg_attribute where attrelid = indrelid and attname = '_topic'))"
)
"""Whether a row of pg_index is the primary key that ratchet gave a keyed sink. Only an Append has `_topic`."""


def kind_of(conn: Connection, schema: str, name: str) -> str | None:
    """Return a relation's `relkind`, such as `r` for a table and `v` for a view, or None if it does not exist.

    An index counts as missing, because it may have to give up its name; see `schema.names`.
    """
    query = sa.text(
        "select relkind::text from pg_class c join pg_namespace n on n.oid = relnamespace "
        "where nspname = :schema and relname = :name and relkind <> 'i'"
    )
    return conn.execute(query, {"schema": schema, "name": name}).scalar_one_or_none()


@dataclass(frozen=True)
class CatalogColumn:
    """The definition of an existing column."""

    type: str
    """The type name in upper case, with the collation if it is not the type's default."""
    nullable: bool
    is_key: bool
    """Whether the column is in a user's unique index that treats nulls as distinct, such as a primary key."""
    has_default: bool
    is_filled: bool
    """Whether the column is GENERATED ALWAYS and so cannot be written."""

    @property
    def is_required(self) -> bool:
        """Whether the column is NOT NULL, unless a user's unique index depends on that."""
        return not self.nullable and not self.is_key


def columns(conn: Connection, relation: Relation) -> dict[str, CatalogColumn]:
    """Return a table's columns by name, in order. The result is empty if the table does not exist."""
    return columns_of(conn, [relation]).get(relation, {})


def columns_of(conn: Connection, relations: Iterable[Relation]) -> dict[Relation, dict[str, CatalogColumn]]:
    """Return the columns of each table or view that exists."""
    query = sa.text(
        "select n.nspname, c.relname, a.attname, upper(format_type(a.atttypid, a.atttypmod))"  # noqa: S608
        " || coalesce(' COLLATE \"' || l.collname || '\"', '') as type, not a.attnotnull as nullable, exists"
        " (select from pg_index i where i.indrelid = c.oid and i.indisunique and not i.indnullsnotdistinct"
        f" and not {IS_SINK_KEY} and a.attnum = any (i.indkey)) as is_key,"
        " a.atthasdef or a.attidentity <> '' as has_default,"
        " a.attidentity = 'a' or a.attgenerated <> '' as is_filled"
        " from unnest(cast(:schemas as text[]), cast(:names as text[])) as wanted (schema, name)"
        " join pg_namespace n on n.nspname = wanted.schema"
        " join pg_class c on c.relnamespace = n.oid and c.relname = wanted.name and c.relkind <> 'i'"
        " join pg_attribute a on a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped"
        " join pg_type t on t.oid = a.atttypid"
        " left join pg_collation l on l.oid = a.attcollation and a.attcollation <> t.typcollation"
        " order by c.oid, a.attnum"
    )
    schemas, names = [schema for schema, _ in relations], [name for _, name in relations]
    result: dict[Relation, dict[str, CatalogColumn]] = {}
    for row in conn.execute(query, {"schemas": schemas, "names": names}):
        column = CatalogColumn(row.type, row.nullable, row.is_key, row.has_default, row.is_filled)
        result.setdefault((row.nspname, row.relname), {})[row.attname] = column
    return result


def missing_grants(conn: Connection, relations: Iterable[Relation]) -> dict[Relation, list[str]]:
    """Return, for each existing table that the current role cannot read, the GRANT statements that it needs."""
    query = sa.text(
        "select n.nspname, c.relname, has_schema_privilege(n.oid, 'USAGE') as enters,"
        " has_table_privilege(c.oid, 'SELECT') as reads, quote_ident(n.nspname) as schema,"
        " quote_ident(c.relname) as name, quote_ident(current_user) as quoted"
        " from unnest(cast(:schemas as text[]), cast(:names as text[])) as wanted (schema, name)"
        " join pg_namespace n on n.nspname = wanted.schema"
        " join pg_class c on c.relnamespace = n.oid and c.relname = wanted.name and c.relkind <> 'i' order by 1, 2"
    )
    schemas, names = [schema for schema, _ in relations], [name for _, name in relations]
    result: dict[Relation, list[str]] = {}
    for row in conn.execute(query, {"schemas": schemas, "names": names}):
        grants = [] if row.enters else [f"GRANT USAGE ON SCHEMA {row.schema} TO {row.quoted}"]
        grants += [] if row.reads else [f"GRANT SELECT ON {row.schema}.{row.name} TO {row.quoted}"]
        if grants:
            result[row.nspname, row.relname] = grants
    return result


def type_of(conn: Connection, kind: sa.types.TypeEngine[Any]) -> str:
    """Format a type as the catalog queries return it."""
    return kind.compile(conn.dialect).replace(", ", ",")


def is_type(conn: Connection, column: CatalogColumn, kind: sa.types.TypeEngine[Any]) -> bool:
    """Return whether a column has this type, ignoring its collation."""
    return _uncollated(column.type) == _uncollated(type_of(conn, kind))


def _uncollated(type_name: str) -> str:
    return type_name.partition(" COLLATE ")[0]


def has_unique_index(conn: Connection, relation: Relation, names: Iterable[str]) -> bool:
    """Return whether a unique index that is not partial covers exactly these columns."""
    query = sa.text(
        "select exists (select from pg_index i join pg_class c on c.oid = i.indrelid"
        " join pg_namespace n on n.oid = c.relnamespace where n.nspname = :schema and c.relname = :name"
        " and i.indisunique and i.indimmediate and i.indisvalid and i.indpred is null and i.indexprs is null"
        ' and (select array_agg(cast(a.attname as text) order by cast(a.attname as text) collate "C")'
        " from unnest(cast(i.indkey as int2[])) with ordinality of (number, place)"
        " join pg_attribute a on a.attrelid = c.oid and a.attnum = of.number and of.place <= i.indnkeyatts)"
        " = cast(:names as text[]))"
    )
    schema, name = relation
    return conn.execute(query, {"schema": schema, "name": name, "names": sorted(names)}).scalar_one()


def nondeterministic_columns(conn: Connection, relation: Relation, names: Iterable[str]) -> list[str]:
    """Return the named columns that have a nondeterministic collation."""
    query = sa.text(
        "select a.attname from pg_attribute a join pg_class c on c.oid = a.attrelid"
        " join pg_namespace n on n.oid = c.relnamespace join pg_collation l on l.oid = a.attcollation"
        " where n.nspname = :schema and c.relname = :name and a.attname = any (cast(:names as text[]))"
        " and not l.collisdeterministic order by a.attnum"
    )
    schema, name = relation
    return list(conn.execute(query, {"schema": schema, "name": name, "names": list(names)}).scalars())


def was_rewritten(conn: Connection, relation: Relation) -> bool:
    """Lock a table for reading, and return whether it was rewritten after the snapshot, to which it may look empty."""
    schema, name = relation
    conn.execute(sa.select(sa.null()).select_from(sa.table(name, schema=schema)).limit(0))
    query = sa.text(
        "select relfilenode <> pg_relation_filenode(c.oid) from pg_class c join pg_namespace n on n.oid = relnamespace "
        "where nspname = :schema and relname = :name"
    )
    return bool(conn.execute(query, {"schema": schema, "name": name}).scalar())


def has_rows(conn: Connection, relation: Relation) -> bool:
    """Return whether a table contains rows of any transaction."""
    if TXID.name not in columns(conn, relation):
        return False
    schema, name = relation
    table = sa.table(name, sa.column(TXID.name), schema=schema)
    return conn.execute(sa.select(sa.exists().where(table.c._txid > 0))).scalar_one()


def has_values(conn: Connection, relations: Iterable[Relation], column: str, *, null: bool = False) -> bool:
    """Return whether any row has a value in the column or, with `null`, a null. Tables that lack it are skipped."""
    for relation in [table for table, names in columns_of(conn, relations).items() if column in names]:
        schema, name = relation
        value = sa.table(name, sa.column(column), schema=schema).c[column]
        if conn.execute(sa.select(sa.exists().where(value.is_(None) if null else value.is_not(None)))).scalar_one():
            return True
    return False


def relation_of(table: Table) -> Relation:
    """Return a table's schema and name."""
    return str(table.schema), table.name


def driver(conn: Connection) -> Any:
    """Return the psycopg connection, for statements that quote identifiers."""
    connection = conn.connection.driver_connection
    assert connection is not None, "the connection must be open"
    return connection
