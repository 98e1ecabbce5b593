"""The rules of PostgreSQL tables, from their declarations or from the catalog."""

from __future__ import annotations

import codecs
from collections.abc import Iterable, Sequence

import sqlalchemy as sa

from ratchet.checks.identity import Identity
from ratchet.checks.not_null import NotNull
from ratchet.checks.postgres_constraints import constraint_rules
from ratchet.checks.postgres_sizes import IndexEntry, TableRow, fixed_size
from ratchet.checks.postgres_values import PostgresValues
from ratchet.checks.rule import Rule
from ratchet.ledger.work import Relation
from ratchet.sinks.catalog import relation_of
from ratchet.sinks.declared_indexes import DECLARED
from ratchet.sinks.port import Sink
from ratchet.sinks.types import DELETED, SENT
from ratchet.spec.columns import Column
from ratchet.spec.types import BINARY, STRING

Layout = tuple[str | int, ...]
_WIDTHS = {c.name: size[0] for c in (*SENT, DELETED) if (size := fixed_size(c.type))} | {"_topic": 24}
"""The widths of hidden columns. The others, and the expressions in ratchet's indexes, are bigint."""

_CATALOG = sa.text("""
    select t.oid, current_setting('server_encoding') as encoding,
        current_setting('default_toast_compression') as compression,
        array(select attname::text from pg_attribute where attrelid = t.oid and attnotnull order by attnum) as required,
        array(
            select json_agg(json_build_array(a.attname, f.attlen) order by f.attnum)
            from pg_index i
            join pg_class c on c.oid = i.indexrelid and c.relam = (select oid from pg_am where amname = 'btree')
            join pg_attribute f on f.attrelid = i.indexrelid
            left join pg_attribute a on a.attrelid = t.oid and a.attnum = i.indkey[f.attnum - 1]
            where i.indrelid = t.oid and i.indpred is null and i.indisready
            group by i.indexrelid
        ) as indexes
    from unnest(cast(:schemas as text[]), cast(:names as text[])) as wanted (schema, name)
    join pg_namespace n on n.nspname = wanted.schema
    join pg_class t on t.relnamespace = n.oid and t.relname = wanted.name
    -- A row-level BEFORE trigger may repair the row.
    where not exists (select from pg_trigger where tgrelid = t.oid and tgtype & 3 = 3)
""")


def sink_rules(sink: Sink, conn: sa.Connection | None = None) -> list[Rule]:
    """Return a sink's rules. With a connection they include the indexes that users have added to its tables."""
    columns = sink.declared
    required = [c.name for c in (sink.needed if sink.takes_deletions else columns) if not c.nullable]
    deletions = [name for name in sink.deletes_by if name in required or name not in sink.key_names]
    tables = [[c.name for c in table.columns] for table in sink.tables]
    if sink.stages:
        tables.append([c.name for c in sink.stored])
    indexes = [index for table in sink.tables for index in _declared_indexes(table)]
    rules = table_rules(
        columns, tables, indexes, required, deletions, conn, [relation_of(table) for table in sink.tables]
    )
    nullable = tuple(name for name in sink.deletes_by if name not in required)
    ids = tuple(c.name for c in sink.needed if sink.deduplicates_by == (c.name,) and c.type in (STRING, BINARY))
    rules += [Identity(columns=nullable, ids=ids)] if nullable or ids else []
    # A deletion's other values never enter the table that users index.
    others = {column.name for column in columns} - set(sink.deletes_by) if sink.takes_deletions else set()
    return [
        rule.model_copy(update={"deletions": False})
        if isinstance(rule, IndexEntry) and others.intersection(rule.fields)
        else rule
        for rule in rules
    ]


def table_rules(
    columns: Sequence[Column],
    tables: Iterable[Sequence[str]],
    indexes: Iterable[Sequence[str]],
    required: Sequence[str] = (),
    deletions: Sequence[str] = (),
    conn: sa.Connection | None = None,
    relations: Sequence[Relation] = (),
) -> list[Rule]:
    """Return the rules for rows of `columns` in tables and indexes, each given as its column names in order.

    `required` and `deletions` are the fields of `NotNull`. With a connection, the catalog entries of `relations` add
    their indexes, their NOT NULL and CHECK constraints, and the database's encoding and compression.
    """
    names = {column.name for column in columns}

    def layout(fields: Sequence[str]) -> Layout:
        return tuple(name if name in names else _WIDTHS.get(name, 8) for name in fields)

    entries, not_null, encoding, compression = set(map(layout, indexes)), set(required), "utf-8", "pglz"
    wanted = {"schemas": [schema for schema, _ in relations], "names": [name for _, name in relations]}
    checks: list[Rule] = []
    for table in conn.execute(_CATALOG, wanted).all() if conn else ():
        assert conn is not None
        checks += constraint_rules(conn, table.oid, names)
        encoding, compression = _codec(table.encoding), table.compression
        not_null |= names.intersection(table.required)
        entries |= {tuple(n if n in names else max(width, 1) for n, width in index) for index in table.indexes}
    # An index that is a prefix of another cannot be the only one to overflow.
    widest = [entry for entry in entries if not any(other[: len(entry)] == entry for other in entries - {entry})]
    sizes = [
        *(IndexEntry(fields=fields, compression=compression) for fields in sorted(widest, key=str)),
        *(TableRow(fields=fields, compression=compression) for fields in sorted(set(map(layout, tables)), key=str)),
    ]
    nulls = [NotNull(columns=tuple(sorted(not_null)), deletions=tuple(deletions))] if not_null or deletions else []
    return [PostgresValues(encoding=encoding), *nulls, *(rule for rule in sizes if rule.can_fail(columns)), *checks]


def _declared_indexes(table: sa.Table) -> list[list[str]]:
    unique = [list(c.columns) for c in table.constraints if isinstance(c, sa.UniqueConstraint)]
    whole = [
        list(table.c[*index.info[DECLARED]] if DECLARED in index.info else index.expressions)
        for index in table.indexes
        if index.dialect_options["postgresql"]["where"] is None
    ]
    # A column with a sort order is wrapped in an expression.
    return [[getattr(getattr(e, "element", e), "name", "") for e in fields] for fields in (*unique, *whole)]


def _codec(encoding: str) -> str:
    """Return Python's name for a server encoding, or UTF-8 for one that accepts any bytes or that Python lacks."""
    try:
        return codecs.lookup(encoding.replace("WIN", "cp").replace("KOI8", "koi8_")).name
    except LookupError:
        return "utf-8"
