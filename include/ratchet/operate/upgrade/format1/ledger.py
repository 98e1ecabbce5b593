"""Converting the tables that all pipelines share from format 1 to the baseline revision."""

from __future__ import annotations

from collections.abc import Callable
from typing import LiteralString

from sqlalchemy import Connection

from ratchet.errors import NotMigrated
from ratchet.ledger.schema import DELTA_SCHEMA, SCHEMA, STAGE_SCHEMA
from ratchet.operate.roles import APPEND_ONLY, RIGHTS
from ratchet.operate.upgrade.format1 import checksums
from ratchet.operate.upgrade.format1.replacement import (
    OLD_SCHEMA,
    Replacement,
    execute,
    grant,
    grantees,
    names,
    refusing,
)
from ratchet.sinks import catalog

_COPY: dict[str, LiteralString] = {
    # A pipeline without ranges has not chosen its start offsets yet. Its first run registers it again.
    "pipelines": """
        insert into {new} ({shared}, topics)
        select {shared}, jsonb_build_array(jsonb_build_object('topic', topic, 'id', topic_id)) from {old} p
        where exists (select from ratchet_format1.ranges r where r.pipeline = p.pipeline);
        insert into ratchet.heads select pipeline, head from {old} join {new} using (pipeline);
        insert into ratchet.sources (pipeline, source, cause, partitions, first_txid, begun)
        select pipeline, 1, 'first', count(*), 1, jsonb_build_object(
            'rule', 'earliest',
            'starts', jsonb_object_agg(partition, until_offset),
            'logs', jsonb_object_agg(partition, until_offset))
        from ratchet_format1.ranges where txid = 0 group by pipeline;
        insert into ratchet.topics (pipeline, source, number, topic, topic_id)
        select pipeline, 1, 0, topic, topic_id from {old} join {new} using (pipeline)""",
    "transactions": """
        alter table {new} disable trigger legal_move;
        insert into {new} ({shared}) select {shared} from {old};
        alter table {new} enable trigger legal_move""",
    "ranges": "insert into {new} ({shared}, source) select {shared}, 1 from {old}",
    "losses": "insert into {new} ({shared}, source) select {shared}, 1 from {old}",
    "runs": "insert into {new} ({shared}) select {shared} from {old}",
    # Format 1 did not keep the task that wrote a committed row. All converted rows belong to writer 0.
    "slices": """
        insert into {new} ({shared}) select {shared} from {old};
        update {new} set sinks = (
            select jsonb_object_agg(key, value - 'tags' || jsonb_build_object(
                'writers', case value -> 'tags' when '[]' then '[]' else '[0]' end::jsonb))
            from jsonb_each(sinks))
        where sinks is not null""",
    "events": """
        insert into {new} ({shared}) overriding system value select {shared} from {old};
        select setval(pg_get_serial_sequence('ratchet.events', 'id'), max(id)) from {new}""",
    "targets": """
        insert into {new} ({shared}, fold)
        select {shared}, jsonb_build_object('kind', 'format 1', 'shows', 'table') from {old}""",
    "dead_letters": """
        insert into ratchet_delta.dead_letters
            (_txid, _writer, _offset, _partition, _source, _pipeline, error, key, value, headers)
        select txid, 0, "offset", partition, 1, pipeline, error, key, value, headers::text from {old}""",
}
"""The statements that copy each table, in the order of the foreign keys."""
_TABLES = (*_COPY, "stages", "legal_moves")
_MOVED_COLUMNS = {"pipelines": {"topic", "topic_id", "head"}, "ranges": {"topic", "topic_id"}, "losses": {"topic_id"}}
_OBSOLETE = ("head", "head_within_line", "base_behind_head", "dead_letters_pkey")
_OLD_FUNCTIONS = ("check_move", "refuse_change")
_NEW_FUNCTIONS = (*_OLD_FUNCTIONS, "check_removal", "check_head")
_REMEDY = "Remove it, migrate again, and then recreate it for the new tables"


def convert(conn: Connection, create_baseline: Callable[[], None], say: Callable[[str], None]) -> None:
    """Replace the format 1 tables with those that `create_baseline` creates, and copy their rows.

    Raises:
        NotMigrated: The tables are not those of format 1, or an object that a user added cannot be kept.
    """
    before = _tables(conn)
    if not before.issuperset(_TABLES) or "sources" in before:
        raise NotMigrated(
            "the ledger's revision is that of format 1, but its tables are not; nothing was changed. Use the build of "
            "ratchet that last migrated the ledger"
        )
    tables = {name: Replacement(conn, (SCHEMA, name), _REMEDY) for name in _TABLES}
    writers = pipeline_roles(conn)
    selecting = [grantees(conn, table.relation, "SELECT") for table in tables.values()]
    readers = selecting[0].intersection(*selecting)

    execute(conn, "create schema {}", (OLD_SCHEMA,))
    for table in tables.values():
        table.set_aside()
    for function in _OLD_FUNCTIONS:
        execute(conn, "alter function {} set schema {}", (SCHEMA, function), (OLD_SCHEMA,))
    execute(conn, "delete from ratchet.alembic_version")
    create_baseline()

    for number, name in enumerate(_COPY, 1):
        say(f"ledger: converting {name} from format 1 (table {number} of {len(_COPY)})")
        _copy(conn, tables[name])
    checksums.convert_dead_letters(conn, say)

    for name, table in tables.items():
        table.transfer((DELTA_SCHEMA if name == "dead_letters" else SCHEMA, name), _OBSOLETE, writers)
    owner = tables["pipelines"].owner
    for name in _tables(conn) - before:
        execute(conn, "alter table {} owner to {}", (SCHEMA, name), (owner,))
        grant(conn, (SCHEMA, name), RIGHTS.get(name, APPEND_ONLY), writers)
        grant(conn, (SCHEMA, name), ("SELECT",), readers)
    for function in _NEW_FUNCTIONS:
        execute(conn, "alter function {} owner to {}", (SCHEMA, function), (owner,))

    for (stage,) in execute(conn, "select relation from {}", tables["stages"].old):
        with refusing(f"staging table {stage} cannot be dropped", _REMEDY):
            execute(conn, "drop table if exists {}", (STAGE_SCHEMA, stage))
    for table in reversed(tables.values()):
        table.drop()
    for function in _OLD_FUNCTIONS:
        with refusing(f"function {SCHEMA}.{function} cannot be replaced", _REMEDY):
            execute(conn, "drop function {}", (OLD_SCHEMA, function))
    execute(conn, "drop schema {}", (OLD_SCHEMA,))


def pipeline_roles(conn: Connection) -> set[str | None]:
    """Return the roles other than the owner that may begin transactions."""
    return grantees(conn, (SCHEMA, "transactions"), "INSERT")


def _copy(conn: Connection, table: Replacement) -> None:
    name = table.relation[1]
    old, new = catalog.columns(conn, table.old), catalog.columns(conn, table.relation)
    unknown = old.keys() - new.keys() - _MOVED_COLUMNS.get(name, set())
    if unknown:
        raise table.refusal(f"column {min(unknown)} is not part of the ledger")
    statement = _COPY[name].format(old="{0}", new="{1}", shared="{2}")
    execute(conn, statement, table.old, table.relation, names(old.keys() & new.keys()))


def _tables(conn: Connection) -> set[str]:
    return {name for (name,) in execute(conn, "select tablename from pg_tables where schemaname = {}", SCHEMA)}
