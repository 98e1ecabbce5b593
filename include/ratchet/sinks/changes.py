"""The rows that a commit adds to a sink and removes from it, as temporary tables for committers.

A table is filled only when a committer asks for it. Until then the old rows cost one open cursor, which keeps seeing
the sink as it was before the commit changed it.
"""

from __future__ import annotations

from functools import cached_property, lru_cache
from typing import Any

from psycopg import sql
from sqlalchemy import (
    ColumnElement,
    Connection,
    Dialect,
    FromClause,
    Select,
    Table,
    bindparam,
    insert,
    select,
)

from ratchet.ledger.connection import driver_of
from ratchet.sinks import delta
from ratchet.sinks.change_table import ChangeTable
from ratchet.sinks.key_search import KeySearch
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.keys import count_rows, temporary
from ratchet.sinks.planning import by_index
from ratchet.sinks.port import Delta, Sink, Taken, Touched

Query = Select[*tuple[Any, ...]]
_DRAIN = (
    "do $$ declare source refcursor := {cursor}; fetched {table}; begin loop fetch source into fetched; "
    "exit when not found; insert into {table} values (fetched.*); end loop; end $$"
)


class Changes:
    """One commit's effect on one sink. The tables last until the end of the database transaction."""

    def __init__(self, conn: Connection, sink: Sink, of: Delta, number: int):
        """Call this before the sink's `fold` or `replace`. `number` is unique among the commit's sinks."""
        self.sink, self._conn, self._delta = sink, conn, of
        before = of.committed if of.replaced is not None else of.release and of.release.before
        self.transaction_rows = of.rows.count + (before.rows if before else 0)
        self._prefix = f"ratchet_{of.txid}_{number}"
        self.cursor: str | None = None
        """The name of an open cursor, which the caller must close unless it rolls back."""
        self._revised_keys: FromClause | None = None
        if isinstance(sink, Keyed):
            if not of.replaces and of.truncation is not None:
                self._remember(select(sink.target))
            elif not of.replaces:
                search = KeySearch.indexed(conn, sink.target, sink.key_names, _touched_keys(sink, of.txid))
                self._open_cursor(_touched_state_sql(sink, search, conn.dialect), txid=of.txid)
        elif of.replaces and of.release is None:
            with by_index(conn):
                self._remember(self._own_rows)

    def before_refold(self, left: Touched | Taken | None) -> None:
        """Note the state of a revision's keys. The caller holds the commit lock."""
        if isinstance(left, Touched) and isinstance(self.sink, Keyed):
            # The refold drops its own table of keys, which an open cursor would prevent.
            self._revised_keys = self._table("keys", select(left.keys).distinct())
            self._remember(_state(self._conn, self.sink, self._revised_keys))

    @cached_property
    def rows(self) -> Table:
        """The transaction's whole contribution, with one row per key if the sink has keys."""
        with by_index(self._conn):
            return self._table("rows", self._own_rows)

    @cached_property
    def added(self) -> Table:
        """The new rows, or the new state of the touched keys."""
        if isinstance(self.sink, Keyed):
            keys = _touched_keys(self.sink, self._delta.txid) if self._revised_keys is None else self._revised_keys
            return self._table("added", _state(self._conn, self.sink, keys))
        return (
            self._table("added", delta.select_rows(self._delta.rows, self.sink)) if self._delta.release else self.rows
        )

    @cached_property
    def removed(self) -> Table:
        """The rows that a replay replaces, or the old state of the touched keys."""
        like = select(self.sink.target) if isinstance(self.sink, Keyed) else self._own_rows
        table = temporary(self._conn, f"{self._prefix}_removed", like.selected_columns)
        if self.cursor:
            drain = sql.SQL(_DRAIN).format(cursor=self._prefix, table=sql.Identifier("pg_temp", table.name))
            driver_of(self._conn).execute(drain)
        count_rows(self._conn, table)
        return table

    @property
    def _own_rows(self) -> Query:
        sink, own = self.sink, self.sink.rows_of(self._delta.pipeline, self._delta.txid).subquery("own")
        if not isinstance(sink, ChangeTable):
            return sink.one_each(own)
        names = [column.name for column in sink.written]
        return select(*sink.settled(sink.reduced(own, names).subquery()).c[*names])

    def _remember(self, query: Query) -> None:
        # The only values in these queries are txids.
        self._open_cursor(str(query.compile(self._conn, compile_kwargs={"literal_binds": True})))

    def _open_cursor(self, query: str, **parameters: int) -> None:
        self._conn.exec_driver_sql(f"declare {self._prefix} no scroll cursor for {query}", parameters)
        self.cursor = self._prefix

    def _table(self, name: str, query: Query) -> Table:
        table = temporary(self._conn, f"{self._prefix}_{name}", query.selected_columns)
        self._conn.execute(insert(table).from_select(table.columns.keys(), query))
        count_rows(self._conn, table)
        return table


def _touched_keys(sink: Keyed, txid: int | ColumnElement[int]) -> FromClause:
    keys = select(*(sink.delta.c[name] for name in sink.key_names)).where(sink.delta.c._txid == txid)
    return keys.distinct().subquery("touched")


def _state(conn: Connection, sink: Keyed, keys: FromClause) -> Query:
    return select(KeySearch.indexed(conn, sink.target, sink.key_names, keys).rows(keys))


@lru_cache(maxsize=128)
def _touched_state_sql(sink: Keyed, search: KeySearch, dialect: Dialect) -> str:
    """Compile the query once, because that takes longer than PostgreSQL needs to open the cursor."""
    return str(select(search.rows(_touched_keys(sink, bindparam("txid")))).compile(dialect=dialect))
