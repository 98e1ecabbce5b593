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
from ratchet.ledger.database.replication import set_full_identity
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import STAGE_SCHEMA, stages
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
    select exists (select from ratchet.stages where pipeline = :pipeline and txid = :txid and epoch = :epoch
        and not exists (
            select from pg_class where relnamespace = 'ratchet_stage'::regnamespace and relname = relation::name))
""")


def is_staged(sink: Sink, row: Transaction) -> bool:
    """Whether the rows of a transaction, or of its revision, go to a stage, unless they are `hidden`."""
    return not sink.is_direct and (row.revision > 0 or sink.stages)


def create(conn: Connection, sinks: Sequence[Sink], row: Transaction) -> None:
    """Make the stages of the row's epoch that are needed and not there; the caller holds the transaction's lock.

    They are ordinary logged tables: an unlogged one is empty after a crash, and a vote would stand for nothing.
    """
    if _made(conn, row):
        return
    for number, sink in enumerate(sinks):
        if not is_staged(sink, row) or hidden.is_chosen(conn, sink, row):
            continue
        relation = f"{row.pipeline}_{row.txid}_{row.epoch}_{number}"
        name = conn.dialect.identifier_preparer.quote(relation)
        columns = _columns(sink.with_nullable_columns() if row.is_partial and sink.key_columns else sink)
        conn.exec_driver_sql(f"CREATE TABLE {STAGE_SCHEMA}.{name} ({columns})")
        set_full_identity(conn, (STAGE_SCHEMA, relation))
        # The owner takes the backups.
        grant = sql.SQL("grant select on {} to {}")
        owner = sql.Identifier(conn.execute(_OWNER).scalar_one())
        driver_of(conn).execute(grant.format(sql.Identifier(STAGE_SCHEMA, relation), owner))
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


def is_lost(conn: Connection, row: Transaction) -> bool:
    """Return whether a staging table of the row's epoch is missing, as after restoring a dump that excludes them."""
    return conn.execute(_IS_LOST, {"pipeline": row.pipeline, "txid": row.txid, "epoch": row.epoch}).scalar_one()


def drop(conn: Connection, relation: str) -> None:
    """Discard one stage by its exact name, together with its row in the ledger."""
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
