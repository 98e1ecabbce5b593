"""The view over a sink's delta table, which shows the rows up to the head and adds their topic."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import LiteralString

from psycopg import sql
from sqlalchemy import Connection

from ratchet.errors import NotMigrated
from ratchet.ledger.topics import PER_TOPIC
from ratchet.sinks import catalog
from ratchet.sinks.port import Sink
from ratchet.sinks.revisions import hidden

_TOPIC = """
(select jsonb_agg(t.topic order by slot)
    from generate_series(0, (select max(number) + 1 from ratchet.topics where pipeline = {pipeline}) * {sources}) slot
    left join ratchet.topics t on t.pipeline = {pipeline} and t.number * {sources} + t.source = slot
) ->> (d._partition / {per} * {sources} + d._source) as _topic
"""
"""Looks up the name in an array that each query builds once. With a join, min() and max() could not use an index."""
_ATTACHED = """
select distinct pg_describe_object(classid, objid, 0) from pg_depend d
where refclassid = 'pg_class'::regclass and refobjid = {0}::regclass and deptype = 'a' order by 1
"""
"""The triggers, rules and defaults that DROP VIEW would silently drop too."""
_OPTIONS = """
select format('alter view %s set (%s)', {0}, array_to_string(reloptions, ', ')) from pg_class
where oid = to_regclass({0}) and reloptions is not null
"""
"""Restores options such as security_barrier, which even CREATE OR REPLACE VIEW resets."""
_OWNER_AND_COMMENTS = """
select format('alter view %s owner to %s', {0}, relowner::regrole) from pg_class where oid = {0}::regclass
union all select format(
    'comment on %s is %L', coalesce('column ' || {0} || '.' || quote_ident(attname), 'view ' || {0}), description)
from pg_description left join pg_attribute on attrelid = objoid and attnum = objsubid
where classoid = 'pg_class'::regclass and objoid = {0}::regclass
"""
_PRIVILEGES = """
from (select relacl, null::name from pg_class where oid = {0}::regclass
    union all select attacl, attname from pg_attribute where attrelid = {0}::regclass) acl (items, attname),
    aclexplode(items), coalesce(nullif(grantee, 0)::regrole::text, 'public') role_name
where grantee <> (select relowner from pg_class where oid = {0}::regclass)
"""
_REVOKES = "select distinct format('revoke all on %s from %s', {0}, role_name)" + _PRIVILEGES  # noqa: S608
_GRANTS = (
    "select format('grant %s %s on %s to %s %s', privilege_type, '(' || quote_ident(attname) || ')', {0}, role_name, "
    "case when is_grantable then 'with grant option' end)" + _PRIVILEGES
)
_UNAFFECTED_VIEWS = """
select format('create or replace view %s as select %s', v.oid::regclass, (
        select string_agg(format('null::%s %s as %I', format_type(atttypid, atttypmod),
            'collate ' || nullif(attcollation, 0)::regcollation, attname), ', ' order by attnum)
        from pg_attribute where attrelid = v.oid and attnum > 0)),
    format('create or replace view %s %s as %s', v.oid::regclass,
        'with (' || array_to_string(v.reloptions, ', ') || ')', pg_get_viewdef(v.oid))
from pg_class v where v.relkind = 'v' and pg_has_role(v.relowner, 'usage')
    and has_schema_privilege(v.relnamespace, 'create') and v.oid <> {0}::regclass and v.oid in (
    select r.ev_class from pg_depend d join pg_rewrite r on d.classid = 'pg_rewrite'::regclass and r.oid = d.objid
    left join pg_attribute a on a.attrelid = d.refobjid and a.attnum = d.refobjsubid
    where d.refclassid = 'pg_class'::regclass and d.refobjid = {0}::regclass
    group by r.ev_class having bool_or(a.attname = any({1}::name[])) is not true)
"""
"""For each dependent view that uses none of the columns: statements that detach it from the sink, and restore it."""
_BLOCKING = """
select pg_describe_object(d.classid, d.objid, 0)
from pg_class c join pg_namespace n on n.oid = c.relnamespace
join pg_depend d on d.refclassid = 'pg_class'::regclass and d.refobjid = c.oid and d.deptype in ('a', 'n')
left join pg_attribute a on a.attrelid = c.oid and a.attnum = d.refobjsubid
left join pg_rewrite r on d.classid = 'pg_rewrite'::regclass and r.oid = d.objid
left join pg_class v on v.oid = r.ev_class
where n.nspname = %s and c.relname = %s and v.oid is distinct from c.oid
    and (a.attname = any(%s::name[]) or v.relkind is distinct from 'v')
"""
"""The dependent objects that no role could keep: all but the plain views that use none of the columns."""


def blocking(conn: Connection, sink: Sink, changed: Sequence[str]) -> list[str]:
    """Describe the objects that must be dropped before `recreating`. This does not block the view's readers."""
    return [name for (name,) in catalog.driver(conn).execute(_BLOCKING, (*sink.table, list(changed)))]


def create(conn: Connection, pipeline: str, sink: Sink, existing: list[str]) -> None:
    """Create or replace the view. Its `existing` columns keep their order, and new ones follow."""
    statement = sql.SQL("create or replace view {} as {}").format(
        sql.Identifier(*sink.table), _query(pipeline, sink, existing)
    )
    driver = conn.connection.driver_connection
    assert driver is not None, "the connection must be open"
    options = driver.execute(sql.SQL(_OPTIONS).format(sql.Identifier(*sink.table).as_string(None))).fetchall()
    driver.execute(statement)
    for (restore,) in options:
        driver.execute(restore)


def is_current(conn: Connection, pipeline: str, sink: Sink) -> bool:
    """Return whether the view exists and `create` would not change it. This does not block its readers."""
    if not (existing := list(catalog.columns(conn, sink.table))):
        return False
    driver, candidate = catalog.driver(conn), sql.Identifier(sink.home[0], "candidate view")
    names = [each.as_string() for each in (candidate, sql.Identifier(*sink.table))]
    with conn.begin_nested() as savepoint:
        driver.execute(sql.SQL("create view {} as {}").format(candidate, _query(pipeline, sink, existing)))
        (is_same,) = driver.execute(
            "select pg_get_viewdef(%s::regclass) = pg_get_viewdef(%s::regclass)", names
        ).fetchone()
        savepoint.rollback()
    return is_same


@contextmanager
def recreating(conn: Connection, pipeline: str, sink: Sink, changed: Sequence[str]) -> Generator[None]:
    """Drop the view for the block, then restore it with its column order, options, owner, comments and privileges.

    The user's views remain, unless they use one of the `changed` columns.
    """
    driver, view = catalog.driver(conn), sql.Identifier(*sink.table)

    def read(query: LiteralString) -> list[str]:
        return [text for (text,) in driver.execute(sql.SQL(query).format(view.as_string(None)))]

    if attached := read(_ATTACHED):
        raise NotMigrated(
            f"sink {sink.name!r}: its view must be recreated, which would remove {', '.join(attached)}. Drop the "
            "dependent objects, migrate, and create them again."
        )
    columns, properties, grants = (
        list(catalog.columns(conn, sink.table)),
        [*read(_OPTIONS), *read(_OWNER_AND_COMMENTS)],
        read(_GRANTS),
    )
    dependents = driver.execute(sql.SQL(_UNAFFECTED_VIEWS).format(view.as_string(None), list(changed))).fetchall()
    for detach, _ in dependents:
        driver.execute(detach)
    driver.execute(sql.SQL("drop view {}").format(view))
    yield
    create(conn, pipeline, sink, columns)
    # Default privileges may have granted what was revoked on the old view.
    for statement in (*read(_REVOKES), *properties, *grants, *(restore for _, restore in dependents)):
        driver.execute(statement)


def _query(pipeline: str, sink: Sink, existing: list[str]) -> sql.Composed:
    names = dict.fromkeys([*existing, *sink.target.c.keys()])
    return sql.SQL(
        # A view of a single table would accept writes. The planner removes the empty subquery.
        "select {columns} from {rows} d, (select) read_only "
        # The planner expects IS NOT NULL to keep nearly all rows, but a comparison with the head only a third, which it
        # would read through the BRIN index.
        "where case when d._txid <= (select txid from ratchet.heads where pipeline = {pipeline}) and {visible} "
        "then true end is not null"
    ).format(
        columns=sql.SQL(", ").join(_column(pipeline, name) for name in names),
        rows=sql.Identifier(*sink.home),
        visible=hidden.visible_sql(sink.home),
        pipeline=pipeline,
    )


def _column(pipeline: str, name: str) -> sql.Composable:
    if name == "_topic":
        sources = sql.SQL("(select max(source) + 1 from ratchet.topics where pipeline = {})").format(pipeline)
        return sql.SQL(_TOPIC).format(pipeline=pipeline, sources=sources, per=PER_TOPIC)
    if name == "_partition":
        # Show Kafka's partition number within the topic.
        return sql.SQL("d._partition % {} as _partition").format(sql.Literal(PER_TOPIC))
    return sql.SQL("d.{}").format(sql.Identifier(name))
