"""Protects the access rules and publications of an empty sink whose tables a migration drops and creates again."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from typing import LiteralString

from psycopg import sql
from sqlalchemy import Connection

from ratchet.errors import NotMigrated
from ratchet.ledger.database.replication import set_full_identity
from ratchet.ledger.work import Relation
from ratchet.sinks import catalog
from ratchet.sinks.port import Sink

_ATTACHED = """
select pg_describe_object(tableoid, oid, 0) from (
    select tableoid, oid from pg_publication_rel where prrelid = {0}
    union select tableoid, oid from pg_policy where polrelid = {0}
    union select tableoid, oid from pg_trigger where tgrelid = {0} and not tgisinternal
    union select tableoid, oid from pg_rewrite where ev_class = {0} and rulename <> '_RETURN'
    union select tableoid, oid from pg_constraint where conrelid = {0} and contype in ('c', 'f', 'x')
    union select 'pg_class'::regclass::oid, indexrelid from pg_index
        where indrelid = {0} and indisunique and not indnullsnotdistinct and not {1}) attached
union select 'row-level security on ' || oid::regclass from pg_class where oid = {0} and relrowsecurity order by 1
"""
"""The objects that affect results and that DROP would remove. A sink's own key is not among them."""
_GRANTS = """
select format('grant %s on %s to %s %s', privilege_type, coalesce({2}::text, oid::regclass::text),
    coalesce(nullif(grantee, 0)::regrole::text, 'public'), case when is_grantable then 'with grant option' end)
from pg_class, aclexplode(relacl) where oid = {0} and grantee <> relowner
"""
_FULL_IDENTITY = "select relname from pg_class where oid = {0} and relreplident = 'f'"


def check(conn: Connection, sink: Sink) -> None:
    """Raise NotMigrated if dropping the sink's tables would remove an object that a user added."""
    if attached := [name for relation in (sink.table, sink.home) for name in _read(conn, _ATTACHED, relation)]:
        raise NotMigrated(
            f"sink {sink.name!r}: this change recreates its empty tables, which would remove {', '.join(attached)}. "
            "Remove these objects, migrate, and create them again."
        )


@contextmanager
def keeping_settings(conn: Connection, sink: Sink) -> Generator[None]:
    """Restore the privileges and the full replica identity of the relations that the block recreates."""
    grants = {relation: _read(conn, _GRANTS, relation) for relation in (sink.table, sink.home)}
    was_full = _read(conn, _FULL_IDENTITY, sink.table)
    yield
    for relation, statements in grants.items():
        for statement in statements if catalog.kind_of(conn, *relation) else ():
            catalog.driver(conn).execute(statement)
    if was_full and catalog.kind_of(conn, *sink.table) == "r":
        set_full_identity(conn, sink.table)


def copy_grants(conn: Connection, source: Relation, target: Relation) -> None:
    """Grant the privileges that roles have on one table on another."""
    for statement in _read(conn, _GRANTS, source, sql.Identifier(*target).as_string()):
        catalog.driver(conn).execute(statement)


def _read(conn: Connection, query: LiteralString, relation: Relation, target: str | None = None) -> list[str]:
    # A cast to regclass would need privileges on the schema, which the role of `ratchet plan` may lack.
    oid = sql.SQL(
        "(select c.oid from pg_class c join pg_namespace n on n.oid = relnamespace where nspname = {} and relname = {})"
    ).format(*relation)
    statement = sql.SQL(query).format(oid, sql.SQL(catalog.IS_SINK_KEY), target)
    return [text for (text,) in catalog.driver(conn).execute(statement)]
