"""Stages: where rows are written that may not stand in a delta table yet, one table per transaction, epoch and sink.

A revision's txid is below the head, so its rows would be seen before its commit; and a user's own table knows no head.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from psycopg import sql
from sqlalchemy import Connection, Executable, bindparam, delete, insert, select, text
from sqlalchemy.dialects import postgresql
from sqlalchemy.schema import CreateColumn

from ratchet.ledger.connection import driver_of
from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import STAGE_SCHEMA, stages
from ratchet.ledger.states import State
from ratchet.ledger.work import Relation
from ratchet.sinks import delta
from ratchet.sinks.port import Sink
from ratchet.sinks.revisions import hidden

_INSERT = insert(stages)
_MADE = select(stages.c.sink, stages.c.relation).filter_by(
    **{name: bindparam(name) for name in ("pipeline", "txid", "epoch")}
)
_OWNER = text("select pg_get_userbyid(nspowner) from pg_namespace where nspname = 'ratchet'")
_IS_LOST = text("""
    select bool_or(t.oid is null)
        or bool_or(t.relpersistence = 'u') and not coalesce(max(pg_relation_size(m.oid)) > 0, false)
    from ratchet.stages
    left join pg_class t on t.relnamespace = 'ratchet_stage'::regnamespace and t.relname = relation::name
    left join pg_class m on m.relnamespace = t.relnamespace and m.relname = (relation || '_m')::name
    where pipeline = :pipeline and txid = :txid and epoch = :epoch
""")
LOST = "its written rows are missing from the staging tables, as after a crash, failover or restore of PostgreSQL"
"""The reason for aborting an epoch that `is_lost`. It does not count as a failure."""


def is_staged(sink: Sink, row: Transaction) -> bool:
    """Whether the rows of a transaction, or of its revision, go to a stage, unless they are `hidden`."""
    return not sink.is_direct and (row.revision > 0 or sink.stages)


def create(conn: Connection, sinks: Sequence[Sink], row: Transaction) -> None:
    """Make the stages of the row's epoch that are needed and not there; the caller holds the transaction's lock.

    They are unlogged, because a subscriber of all tables stops at a published table that it lacks. A crash or failover
    empties them, and also the one-row marker table beside the first one, which no job writes to. See `is_lost`.
    """
    if _made(conn, row):
        return
    staged = [
        (n, sink) for n, sink in enumerate(sinks) if is_staged(sink, row) and not hidden.is_chosen(conn, sink, row)
    ]
    for number, sink in staged:
        relation = f"{row.pipeline}_{row.txid}_{row.epoch}_{number}"
        name = conn.dialect.identifier_preparer.quote(relation)
        columns = _columns(sink.with_nullable_columns() if row.is_partial and sink.key_columns else sink)
        conn.exec_driver_sql(f"CREATE UNLOGGED TABLE {STAGE_SCHEMA}.{name} ({columns})")
        readable = [sql.Identifier(STAGE_SCHEMA, relation)]
        if number == staged[0][0]:
            # Not a sequence: an unlogged one can be unreadable on a promoted standby.
            marker = sql.Identifier(STAGE_SCHEMA, f"{relation}_m")
            driver_of(conn).execute(sql.SQL("create unlogged table {} as select true as intact").format(marker))
            readable.append(marker)
        # The owner takes the backups.
        grant = sql.SQL("grant select on {} to {}")
        owner = sql.Identifier(conn.execute(_OWNER).scalar_one())
        driver_of(conn).execute(grant.format(sql.SQL(", ").join(readable), owner))
        values = {"pipeline": row.pipeline, "txid": row.txid, "epoch": row.epoch}
        conn.execute(_INSERT, {**values, "sink": sink.name, "relation": relation})


@lru_cache(maxsize=256)
def _columns(sink: Sink) -> str:
    dialect = postgresql.dialect()
    return ", ".join(str(CreateColumn(each).compile(dialect=dialect)) for each in delta.table(sink.home, sink).columns)


def relations(conn: Connection, sinks: Sequence[Sink], row: Transaction) -> dict[str, Relation]:
    """{sink: the table that has the rows of the row's epoch}; without those whose stage is gone."""
    staged = {sink.name for sink in sinks if is_staged(sink, row)}
    homes = {sink.name: sink.home for sink in sinks if sink.name not in staged}
    made = _made(conn, row) if staged else {}
    if made:
        # Dead letters are always staged, so the epoch has made its choice.
        homes |= {sink.name: sink.home for sink in sinks if hidden.is_possible(sink, row)}
    return homes | {name: (STAGE_SCHEMA, relation) for name, relation in made.items()}


def is_lost(conn: Connection, sinks: Sequence[Sink], row: Transaction) -> bool:
    """Return whether the staging tables of an OPEN or PREPARED epoch have been emptied, or one of them is missing."""
    epoch = {"pipeline": row.pipeline, "txid": row.txid, "epoch": row.epoch}
    return any(is_staged(sink, row) for sink in sinks) and bool(conn.scalar(_IS_LOST, epoch))


def needs_new_epoch(conn: Connection, sinks: Sequence[Sink], row: Transaction) -> bool:
    """Return whether an unfinished epoch `is_lost`, or was aborted for that reason."""
    return row.reason == LOST if row.state == State.ABORTED else row.is_unfinished and is_lost(conn, sinks, row)


def drop(conn: Connection, relation: str) -> None:
    """Discard one stage by its exact name, together with its row in the ledger."""
    marker = conn.dialect.identifier_preparer.quote(f"{relation}_m")
    conn.exec_driver_sql(f"DROP TABLE IF EXISTS {STAGE_SCHEMA}.{marker}")
    # Another commit may be dropping it at this moment: PostgreSQL, not a look beforehand, must see that it is gone.
    conn.exec_driver_sql(f"DROP TABLE IF EXISTS {STAGE_SCHEMA}.{conn.dialect.identifier_preparer.quote(relation)}")
    _forget(conn, relation)


@Prebuilt
def _forget(relation: Param) -> Executable:
    return delete(stages).where(stages.c.relation == relation)


def _made(conn: Connection, row: Transaction) -> dict[str, str]:
    """{sink: the exact name of its stage}, of those that there are."""
    found = conn.execute(_MADE, {"pipeline": row.pipeline, "txid": row.txid, "epoch": row.epoch})
    return {made.sink: made.relation for made in found}
