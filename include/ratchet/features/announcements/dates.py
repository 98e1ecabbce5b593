"""Finds the dates that a load or an erasure changes. They may be too many, but never too few."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import date

from sqlalchemy import Connection, FromClause, select, text

from ratchet.ledger.announcements import Dates
from ratchet.sinks.dates import DateColumn
from ratchet.sinks.delta import select_rows
from ratchet.sinks.key_search import KeySearch
from ratchet.sinks.lookup import date_column
from ratchet.sinks.planning import by_index, disabled_plans
from ratchet.sinks.port import Delta, Sink
from ratchet.sinks.revisions.row_changes import MAX_DATES, RowChanges
from ratchet.sinks.types import DELETED
from ratchet.spec.pipeline import Pipeline

_MANY_KEYS = 100_000
_ROWS_PER_LOOKUP = 10
"""A scan reads about this many rows in the time of one lookup by key."""
_TABLE_ROWS = text("select reltuples from pg_class where oid = to_regclass(:table)")


def of_result(applied: Mapping[str, object]) -> Dates:
    """Return the dates that a commit has measured in a sink."""
    changes = RowChanges.from_applied(applied)
    is_known = changes.has_all_dates or changes.changed is False or changes.counted_with
    return changes.dates.keys() if is_known else None


def of_load(conn: Connection, spec: Pipeline, sink: Sink, delta: Delta) -> Dates:
    """Return the dates of a delta's rows, and of the rows that they are about to replace."""
    if delta.truncation is not None:
        return None
    if not delta.rows.count:
        return ()
    if (column := _column(conn, spec, sink)) is None:
        return None
    rows = select_rows(delta.rows, sink).subquery()
    live = select(rows).where(~rows.c[DELETED.name]).subquery() if DELETED.name in rows.c else rows
    with by_index(conn):
        new = _of_rows(conn, column, live)
    if new is None or not (sink.key_columns and sink.updates_keys):
        return new
    old = _of_rows(conn, column, _replaced_rows(conn, sink, delta))
    return None if old is None or len(new | old) > MAX_DATES else new | old


def of_erasure(conn: Connection, spec: Pipeline, sink: Sink, rows: FromClause) -> Dates:
    """Return the dates of rows that are about to be erased. Another column than the event time could be a birthday."""
    column = _column(conn, spec, sink)
    return _of_rows(conn, column, rows) if column and column.is_event_time else None


def _column(conn: Connection, spec: Pipeline, sink: Sink) -> DateColumn | None:
    column = date_column(spec, sink) if sink.tables and not spec.private else None
    return column if column and column.is_supported(conn) else None


def _replaced_rows(conn: Connection, sink: Sink, delta: Delta) -> FromClause:
    """Select the visible rows of a delta's keys, or the whole table if scanning it is cheaper."""
    if delta.rows.count >= _MANY_KEYS:
        table = conn.dialect.identifier_preparer.format_table(sink.target)
        # The estimate is negative until PostgreSQL has one.
        if 0 <= conn.execute(_TABLE_ROWS, {"table": table}).scalar_one() <= delta.rows.count * _ROWS_PER_LOOKUP:
            return sink.target
    keys = select_rows(delta.rows, sink, *sink.key_names).subquery()
    return KeySearch.indexed(conn, sink.target, sink.key_names, keys).rows(keys)


def _of_rows(conn: Connection, column: DateColumn, rows: FromClause) -> set[date] | None:
    """Return None if a row has no date, or there are too many."""
    times = select(column.rounded(rows.c[column.name]).label("time")).distinct().subquery()
    # The planner expects few rows for a txid, and would sort them.
    with disabled_plans(conn, "sort"):
        days = conn.scalars(select(column.local_date(times.c.time)).distinct().limit(MAX_DATES + 1)).all()
    return set(days) if all(days) and len(days) <= MAX_DATES else None
