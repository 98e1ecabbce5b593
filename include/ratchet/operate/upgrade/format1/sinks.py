"""Converting a sink's tables from format 1.

An Append's table becomes a view over a delta table. A keyed sink keeps its state table and gets a new delta table.
An Append with `existing=True` works as every Append did in format 1, so its table does not change.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from psycopg import sql
from psycopg.types.json import Jsonb
from sqlalchemy import Connection, exists, or_, select, update

from ratchet.errors import NotMigrated
from ratchet.ledger.database.replication import set_missing_identities
from ratchet.ledger.schema import pipelines, targets
from ratchet.ledger.work import counted
from ratchet.operate.upgrade.format1 import checksums
from ratchet.operate.upgrade.format1.ledger import pipeline_roles
from ratchet.operate.upgrade.format1.replacement import OLD_SCHEMA, Replacement, execute, names
from ratchet.sinks import catalog, delta, tables
from ratchet.sinks.catalog import CatalogColumn
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.port import Sink
from ratchet.sinks.tables import Made

_IS_PENDING = targets.c.fold["kind"].astext == "format 1"
_NEW_COLUMNS = {"_writer": 0, "_source": 1, "_n": 0}
"""The values of the hidden columns that a format 1 table may lack."""
_SAME_SPEC = "Migrate with the spec that wrote the table, and change the spec afterwards"
_KEEP_TABLE = "Declare the sink with existing=True to keep the table as it is, or remove the obstacle and migrate again"


def pending(conn: Connection) -> list[tuple[str, str]]:
    """Return (pipeline, table) for every sink that is still in format 1."""
    rows = conn.execute(select(targets).where(_IS_PENDING))
    return sorted((row.pipeline, f"{row.schema}.{row.name}") for row in rows)


def is_pending(conn: Connection, pipeline: str, sink: Sink) -> bool:
    """Return whether the sink's tables are in format 1, and belong to this pipeline or to one that never ran."""
    schema, name = sink.table
    is_available = or_(targets.c.pipeline == pipeline, ~exists().where(pipelines.c.pipeline == targets.c.pipeline))
    query = select(targets).where(targets.c.schema == schema, targets.c.name == name, _IS_PENDING, is_available)
    return conn.execute(query).first() is not None


def convert(conn: Connection, pipeline: str, sink: Sink, say: Callable[[str], None]) -> Made:
    """Convert a pending sink's tables, and bring them to its spec.

    Raises:
        NotMigrated: The tables do not match the spec, or an object that a user added cannot be kept.
    """
    say(f"{pipeline}: {sink.name}: converting from format 1")
    schema, name = sink.table
    # The ledger records results by sink name, and a table in schema public has two.
    other = name if "." in sink.name else f"public.{name}"
    written = "select 1 from ratchet.transactions where pipeline = {} and applied ? {} limit 1"
    if schema == "public" and execute(conn, written, pipeline, other).fetchone():
        raise NotMigrated(f"sink {sink.name!r} was written under the name {other!r}. Use that name in the spec")
    target = update(targets).where(targets.c.schema == schema, targets.c.name == name)
    conn.execute(target.values(pipeline=pipeline, fold=sink.meaning))
    visible, deltas = catalog.columns(conn, sink.table), catalog.columns(conn, sink.home)
    if not visible and not deltas:
        return tables.create(conn, pipeline, sink)
    columns = deltas or visible
    if bool(deltas) != bool(sink.key_columns) or ("_offset" in columns) != sink.has_positions or not visible:
        raise NotMigrated(f"sink {sink.name!r}: its format 1 tables are incomplete or of another kind. {_SAME_SPEC}")
    _record_columns(conn, pipeline, sink, columns)
    if sink.brings_table:
        return tables.create(conn, pipeline, sink)

    _check_columns(conn, sink, columns)
    if deltas:
        table = Replacement(conn, sink.home, "Remove it and migrate again")
    else:
        table = Replacement(conn, sink.table, _KEEP_TABLE)
        _check_rows(conn, pipeline, table)
    execute(conn, "create schema {}", (OLD_SCHEMA,))
    table.set_aside()
    result = tables.create(conn, pipeline, sink)
    set_missing_identities(conn)
    say(f"{pipeline}: {sink.name}: copied {counted(_copy(conn, sink, table, columns), 'row')}")
    table.transfer(sink.home, [f"{table.old[1]}_{suffix}" for suffix in ("txid", "once")], pipeline_roles(conn))
    if deltas:
        checksums.convert_fingerprints(conn, pipeline, sink, columns)
        _set_fillfactor(conn, sink)
    else:
        table.transfer_comments()
    table.drop()
    execute(conn, "drop schema {}", (OLD_SCHEMA,))
    return result


def _check_columns(conn: Connection, sink: Sink, columns: Mapping[str, CatalogColumn]) -> None:
    """Refuse a column that the copy would leave out or cast."""
    declared = {column.name: column.type for column in delta.table(sink.home, sink).columns}
    for name, column in columns.items():
        problem = f"sink {sink.name!r}: column {name} of its format 1 table"
        if name in declared and not catalog.is_type(conn, column, declared[name]):
            raise NotMigrated(f"{problem} is {column.type}, which is not the type in the spec. {_SAME_SPEC}")
        if name not in declared and name != "_topic":
            remedy = _KEEP_TABLE if sink.is_view else f"Declare it, or drop it from {'.'.join(sink.home)}"
            raise NotMigrated(f"{problem} is not in the spec. {remedy}")


def _check_rows(conn: Connection, pipeline: str, table: Replacement) -> None:
    """Refuse rows that an Append's view would hide or show differently."""
    foreign = execute(
        conn,
        "select 1 from {} r where not exists (select from ratchet.heads h join ratchet.topics t using (pipeline) "
        "where pipeline = {} and t.topic = r._topic and r._txid <= h.txid) limit 1",
        table.relation,
        pipeline,
    )
    if foreign.fetchone():
        raise table.refusal("it has rows whose _topic or _txid the pipeline did not write")


def _copy(conn: Connection, sink: Sink, table: Replacement, columns: Mapping[str, CatalogColumn]) -> int:
    values = {
        column.name: sql.Identifier(column.name) if column.name in columns else sql.Literal(_NEW_COLUMNS[column.name])
        for column in sink.stored
        if column.name in columns or column.name in _NEW_COLUMNS
    }
    parts = sink.home, names(values), sql.SQL(", ").join(values.values()), table.old
    return execute(conn, "insert into {} ({}) select {} from {}", *parts).rowcount


def _record_columns(conn: Connection, pipeline: str, sink: Sink, columns: Mapping[str, CatalogColumn]) -> None:
    """Store the columns that old commits wrote, so that they can still be verified after the spec gains a column."""
    execute(
        conn,
        "update ratchet.transactions set applied = jsonb_set(applied, array[{1}, 'columns'], {2}) "
        "where pipeline = {0} and applied ? {1}",
        pipeline,
        sink.name,
        Jsonb([str(column) for column in sink.declared if column.name in columns]),
    )


def _set_fillfactor(conn: Connection, sink: Sink) -> None:
    """Give the state table the fill factor of a new one, unless a user has tuned, partitioned or taken it over."""
    untouched = execute(
        conn,
        "select 1 from pg_class where oid = {}::regclass and relkind = 'r' and reloptions is null "
        "and pg_has_role(relowner, 'usage')",
        sql.Identifier(*sink.table).as_string(None),
    )
    if isinstance(sink, Keyed) and untouched.fetchone():
        execute(conn, "alter table {} set (fillfactor = {})", sink.table, sink.fillfactor)
