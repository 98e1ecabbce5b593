"""Hidden rows: a large replay writes an Append's new rows beside the old ones, so that its commit copies nothing.

A row is hidden while its writer is registered for a revision, and both are stored in one database transaction. The
commit deletes the visible rows and the registrations that the votes name. Other writers stay registered, and so hidden,
until their rows are removed as orphans. Every query that selects an Append's rows by txid needs `is_visible`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any

from sqlalchemy import ARRAY, BigInteger, ColumnElement, Connection, Select, any_, exists, literal, select, text

from ratchet.errors import StageMismatch
from ratchet.ledger import writers
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import writers as registrations
from ratchet.ledger.work import Relation
from ratchet.sinks import delta
from ratchet.sinks.planning import by_index
from ratchet.sinks.port import Delta, Sink
from ratchet.sinks.revisions.measuring import Groups

if TYPE_CHECKING:
    # Specs import this module, and DAG files must parse without the database driver.
    from psycopg import sql

MIN_RECORDS = 100_000
"""Smaller replays are staged: their copy is short, and scans of a view are slower while it has hidden rows."""
_BACKGROUND_ROWS = 1_000_000
_CAN_HIDE = text("""
    select exists (
            select from pg_rewrite r join pg_depend d on d.classid = 'pg_rewrite'::regclass and d.objid = r.oid
            where r.ev_class = v.oid and d.refclassid = 'pg_class'::regclass
                and d.refobjid = 'ratchet.writers'::regclass)
        and not exists (select from pg_index where indrelid = t.oid and (indisunique or indisexclusion))
        and not (t.relhastriggers or t.relhasrules)
    from pg_class v, pg_class t where v.oid = to_regclass(:view) and t.oid = to_regclass(:table)
""")
"""A view from an earlier release shows hidden rows, and the user's constraints and triggers would see both versions."""


def is_possible(sink: Sink, row: Transaction) -> bool:
    """Whether the row is a replay of all records, and the sink's kind can hide its rows."""
    return sink.hides_replays and row.revision > 0 and row.is_whole


def is_chosen(conn: Connection, sink: Sink, row: Transaction) -> bool:
    """Decide whether a new epoch writes hidden rows instead of a staging table."""
    from psycopg import sql

    from ratchet.ledger.transactions import read_transaction

    if not is_possible(sink, row) or (read_transaction(conn, row.pipeline, row.txid).records or 0) < MIN_RECORDS:
        return False
    view, table = (sql.Identifier(*relation).as_string() for relation in (sink.table, sink.home))
    return bool(conn.scalar(_CAN_HIDE, {"view": view, "table": table}))


def is_visible(table: Relation, writer: ColumnElement[int]) -> ColumnElement[bool]:
    """Return the condition that a row of a delta table is not hidden. The first term saves a lookup for each row."""
    return ~exists(_hidden_writers(table)) | writer.not_in(_hidden_writers(table))


def visible_sql(table: Relation) -> sql.Composed:
    """Return `is_visible` for a psycopg query with a `_writer` column."""
    from psycopg import sql

    hidden = sql.SQL("select w.writer from ratchet.writers w where w.revision > 0 and w.relation = {}").format(table[1])
    return sql.SQL("(not exists ({0}) or _writer not in ({0}))").format(hidden)


@lru_cache(maxsize=256)
def _hidden_writers(table: Relation) -> Select[Any]:
    c = registrations.c
    return select(c.writer).where(c.revision > 0, c.relation == table[1])


def exchange(conn: Connection, sink: Sink, of: Delta, delete_old: Callable[[], object]) -> None:
    """Measure both versions and delete the old one. Raises StageMismatch if the votes have other rows."""
    from ratchet.ledger.database.background import BackgroundRead

    measurement, table = of.measurement, delta.table(sink.home, sink)
    if measurement is None:
        delete_old()
        with by_index(conn):
            delta.check_count(of, sink, delta.count_rows(conn, sink, [of.txid], of.rows.writers))
        return
    is_new = table.c._writer == any_(literal(list(of.rows.writers), ARRAY(BigInteger)))

    def scan(is_wanted: ColumnElement[bool], conn: Connection) -> Groups:
        rows = select(*measurement.columns).where(table.c._txid == of.txid, is_wanted)
        # Parallel workers would compete with the DELETE.
        conn.exec_driver_sql("set local max_parallel_workers_per_gather = 0")
        with by_index(conn):
            return measurement.scan(conn, rows.subquery())

    scan_old, scan_new = partial(scan, is_visible(sink.home, table.c._writer)), partial(scan, is_new)
    old = new = None
    if of.rows.count >= _BACKGROUND_ROWS:
        # Another connection still sees the deleted rows. If it fails, this one needs them back.
        reads = BackgroundRead(conn, scan_old), BackgroundRead(conn, scan_new)
        with conn.begin_nested() as savepoint:
            delete_old()
            old, new = (read.wait(conn) for read in reads)
            if old is None:
                savepoint.rollback()
    if old is None:
        old = scan_old(conn)
        delete_old()
    new = new or scan_new(conn)
    delta.check_count(of, sink, sum(group.rows for group in new.values()))
    measurement.record(old, new)


def reveal(conn: Connection, sink: Sink, of: Delta) -> None:
    """Make the voted rows visible. The caller holds the revision's lock."""
    if writers.held(conn, of.rows.writers) != set(of.rows.writers):
        raise StageMismatch(f"{of.pipeline}: transaction {of.txid}, {sink.name}: a writer is no longer registered")
    writers.forget(conn, of.rows.writers)
