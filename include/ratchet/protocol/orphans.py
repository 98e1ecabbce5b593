"""Finds and removes orphaned rows: those of registered writers that no vote names.

Rows above the head are invisible, so the orphans of a finished epoch can wait, but they must be gone before the head
passes their txid. The writer registrations show whether there are any without a scan, and normally there are none.
"""

from __future__ import annotations

from functools import lru_cache
from itertools import groupby
from typing import Any

from psycopg.errors import UndefinedTable
from sqlalchemy import Connection, Executable, Select, exists, select, text
from sqlalchemy.exc import OperationalError, ProgrammingError

from ratchet.ledger import row_chunks, writers
from ratchet.ledger.connection import Ledger
from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.records import kept
from ratchet.ledger.rows import Transaction, WriterRow
from ratchet.ledger.schema import STAGE_SCHEMA, stages, transactions
from ratchet.ledger.schema import writers as table
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_row
from ratchet.ledger.work import Relation
from ratchet.sinks import delta, stage

OrphanedWriters = tuple[WriterRow, ...]
"""Writers whose rows are orphaned regardless of their transaction's outcome."""

# A single query, because every commit runs it twice. Staging tables are invisible and are dropped whole.
_ORPHANED_WRITERS = text("""
    select w.* from ratchet.writers w
    where w.pipeline = :pipeline and w.txid = :txid and w.revision = :revision and w.schema <> 'ratchet_stage'
    and w.writer not in (
        select named::bigint
        from ratchet.slices s, jsonb_each(s.sinks) as part (sink, said),
            jsonb_array_elements_text(said->'writers') named
        where s.pipeline = :pipeline and s.txid = :txid and s.epoch = cast(:epoch as int) and s.voted_at is not null
        union all
        select named::bigint from ratchet.slices s, jsonb_array_elements_text(s.kept->'writers') named
        where s.pipeline = :pipeline and s.txid = :txid and s.epoch = cast(:epoch as int)
    )
    order by w.writer
""")


def of_transaction(conn: Connection, row: Transaction) -> OrphanedWriters:
    """Return the writers whose orphaned rows would appear if the head passed a PREPARED or VOIDED transaction.

    To rely on the result, lock the row in an earlier statement. A statement sees only commits from before it began, and
    not those that it waited for.
    """
    kept_epoch = row.epoch if row.state == State.PREPARED else None
    parameters = {"pipeline": row.pipeline, "txid": row.txid, "revision": row.revision, "epoch": kept_epoch}
    orphans = WriterRow.all(conn.execute(_ORPHANED_WRITERS, parameters))
    return tuple(orphans)


def of_finished_epochs(conn: Connection, pipeline: str) -> OrphanedWriters:
    """Return the writers of epochs that were aborted, superseded, voided or committed without them."""
    return tuple(WriterRow.all(conn.execute(_finished_writers(pipeline))))


@lru_cache(maxsize=256)
def _finished_writers(pipeline: str) -> Select[Any]:
    return (
        select(table)
        .join(
            transactions,
            (table.c.pipeline == transactions.c.pipeline)
            & (table.c.txid == transactions.c.txid)
            & (table.c.revision == transactions.c.revision),
        )
        .where(
            table.c.pipeline == pipeline,
            (table.c.epoch < transactions.c.epoch)
            | transactions.c.state.in_([State.ABORTED, State.VOIDED, State.COMMITTED]),
        )
        .order_by(table.c.txid, table.c.writer)
    )


def clear(ledger: Ledger, row: Transaction) -> None:
    """Remove the orphaned rows of a PREPARED or VOIDED transaction, locking only the rows to delete.

    State, votes and writers are read in one snapshot, or the writers of a new epoch could be mistaken for orphans.
    """
    with ledger.snapshot() as conn:
        now = Transaction.one(conn.execute(select(transactions).where(is_row(row))))
        orphans = of_transaction(conn, now) if now.state in (State.PREPARED, State.VOIDED) else ()
    remove(ledger, orphans)


def remove(ledger: Ledger, orphans: OrphanedWriters) -> int:
    """Remove exactly these writers and their rows, one transaction at a time, and return the number of writers.

    Rows and registrations are deleted together, because unregistered rows could never be found. The transaction may
    have started a new epoch since, whose writers must remain.
    """
    for _, group in groupby(orphans, key=lambda w: w.txid):
        with ledger.begin() as conn:
            remove_within(conn, tuple(group))
    return len(orphans)


def remove_within(conn: Connection, orphans: OrphanedWriters) -> None:
    """Remove these writers of one transaction and their rows, unless another process already has.

    The registrations are locked first, so that concurrent callers wait there instead of deadlocking on the rows.
    """
    registered = writers.held(conn, [w.writer for w in orphans])
    remaining = [w for w in orphans if w.writer in registered]
    if remaining:
        row_chunks.discard_writers(conn, orphans[0].pipeline, orphans[0].txid, [w.writer for w in remaining])
    for relation, group in groupby(sorted(remaining, key=_relation), key=_relation):
        numbers = [w.writer for w in group]
        if relation == kept.RELATION:
            kept.discard(conn, orphans[0].pipeline, orphans[0].txid, numbers)
        # A staging table is dropped whole.
        elif relation[0] != STAGE_SCHEMA:
            try:
                with conn.begin_nested():
                    delta.discard(conn, relation, orphans[0].txid, numbers)
            except ProgrammingError as error:
                # An operator may have dropped the table of a removed sink.
                if not isinstance(error.orig, UndefinedTable):
                    raise
        writers.forget(conn, numbers)


def discard_finished(ledger: Ledger, pipeline: str) -> int:
    """Discard the staging tables, writers and rows of finished epochs, and return the number of tables and writers.

    The selection depends only on state and needs no commit lock. A locked staging table is left for the next call.
    """
    with ledger.begin() as conn:
        names = _finished_stages(conn, pipeline).scalars()
        dropped = 0
        for relation in names.all():
            try:
                with conn.begin_nested():
                    conn.exec_driver_sql("set local lock_timeout = '200ms'")
                    stage.drop(conn, relation)
                dropped += 1
            except (OperationalError, ProgrammingError):
                # The table is locked or belongs to another role. Maintenance drops it later.
                continue
        orphans = of_finished_epochs(conn, pipeline)
    return dropped + remove(ledger, orphans)


@Prebuilt
def _finished_stages(pipeline: Param) -> Executable:
    is_needed = exists().where(
        transactions.c.pipeline == stages.c.pipeline,
        transactions.c.txid == stages.c.txid,
        transactions.c.epoch == stages.c.epoch,
        transactions.c.state.in_([State.OPEN, State.PREPARED]),
    )
    return select(stages.c.relation).where(stages.c.pipeline == pipeline, ~is_needed)


def _relation(writer: WriterRow) -> Relation:
    return writer.schema, writer.relation
