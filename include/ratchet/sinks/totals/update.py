"""Keeps totals equal to their parent's rows. The caller holds the pipeline lock."""

from __future__ import annotations

from collections.abc import Callable
from datetime import date

import sqlalchemy as sa
from sqlalchemy import Connection, FromClause, Table, func, select, union_all
from sqlalchemy.dialects.postgresql import insert

from ratchet.sinks.dates import DateColumn
from ratchet.sinks.key_search import KeySearch
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.keys import count_rows, has_null, temporary
from ratchet.sinks.planning import make_room, opaque
from ratchet.sinks.port import Applied, Delta, Touched
from ratchet.sinks.revisions.row_changes import RowChanges
from ratchet.sinks.totals import key_log
from ratchet.sinks.totals.difference import Difference
from ratchet.sinks.totals.sink import ROWS, Query, Totals
from ratchet.sinks.types import ALL, TXID

MIN_SCAN_ROWS = 1_000
"""A smaller delta always searches the parent's index."""
_BYTES_PER_SEARCH = 1_500
"""Scanning this much of the parent costs about as much as searching it for one key."""
_ARRAY_SPEEDUP = 3
"""An array of keys takes one index scan, where a join starts one for each key."""
_MAX_ARRAY_KEYS = 300_000
"""This many keys of the greatest size in an index fit in an array."""
# Comparing a stored total costs several times as much as aggregating a row.
_SCAN_BYTES = sa.text("""
    select pg_relation_size(cast(:parent as regclass)) + 8 * pg_relation_size(cast(:totals as regclass))
""")


class TotalsUpdate:
    """One commit's change to totals: the touched rows of the parent after the merge, minus those before it."""

    def __init__(
        self,
        conn: Connection,
        totals: Totals,
        delta: Delta,
        revised: Touched | None,
        number: int,
        intact: FromClause | None,
    ):
        """Call this before the parent's `fold` or `refold`. `number` is unique among the parent's totals.

        `intact` is the result of `rows_if_damaged`.
        """
        self._conn, self._totals, self._delta, self._number = conn, totals, delta, number
        self._temporary: list[Table] = []
        self._recompute_from: FromClause | None = None
        self._difference: Difference | None = None
        if intact is not None or delta.truncation is not None or totals.lacks_its_row(conn):
            self._recompute_from = totals.parent.target if intact is None else intact
        elif revised or delta.rows.count:
            self._difference = self._plan(revised)
            self._recompute_from = totals.parent.target if self._difference is None else None

    def apply(self, revision: int, *, log: bool, column: DateColumn | None = None) -> Applied:
        """Write the changed groups after the parent's merge, and return the commit's record of them."""
        conn, totals, commit = self._conn, self._totals, (self._delta.txid, revision)
        groups, search = None, KeySearch.scanning(totals.target, totals.key_names)
        if self._difference is not None:
            new = self._difference.new_groups(conn, self._save)
            groups, search = new.after.cte("_groups"), new.search
            if totals.value_counts and new.recounted is not None:
                totals.value_counts.write(conn, new.recounted)
        elif self._recompute_from is not None:
            groups = totals.corrections(self._recompute_from)
            if totals.value_counts:
                totals.value_counts.correct(conn, self._recompute_from)
        log_as = commit if log else None
        by_date = {} if groups is None else _store(conn, totals, groups, search, self._delta.last_txid, log_as, column)
        changed = sum(by_date.values())
        changes = RowChanges.of(column, by_date, changed, "exact").to_applied()
        for table in self._temporary:
            table.drop(conn)
        logged = {key_log.COUNT: changed + key_log.take_over(conn, totals, commit)} if log else {}
        return {"rows": changed, "columns": list(map(str, totals.declared)), **logged, **changes}

    def _plan(self, revised: Touched | None) -> Difference | None:
        """Save what the merge will overwrite, and return the difference, or None if a scan is cheaper."""
        totals, parent, txid = self._totals, self._totals.parent, self._delta.txid
        make_room(self._conn)
        overwrites = revised is not None or parent.updates_keys
        speedup = _ARRAY_SPEEDUP if not revised and self._keys_fit_array() else 1
        if self._is_scan_cheaper(searches=(2 if overwrites else 1) / speedup):
            return None
        if revised:
            # The refold drops its own table of keys.
            keys = self._save("keys", select(revised.keys).distinct())
            count_rows(self._conn, keys)
            rows = KeySearch.indexed(self._conn, parent.target, parent.key_names, keys).rows(keys)
        else:
            rows = self._touched_rows()
        if not overwrites:
            is_new = opaque(rows.c._txid) >= txid
            return Difference.of(totals, select(rows).where(is_new).subquery())
        before = Difference.of(totals, rows, negate=True).saved(self._save, None if revised else self._delta.rows.count)
        return before + Difference.of(totals, rows)

    def _touched_rows(self) -> FromClause:
        """Select the parent's rows with the delta's keys, searching the index in key order."""
        parent = self._totals.parent
        table, names = parent.target, parent.key_names
        keys = select(*parent.delta.c[*names]).where(parent.delta.c._txid == self._delta.txid)
        if not self._keys_fit_array():
            search = KeySearch.indexed(self._conn, table, names, keys.subquery())
            return search.rows(keys.distinct().order_by(*keys.selected_columns).subquery())
        in_array = table.c[names[0]] == sa.any_(func.array(keys.scalar_subquery()))
        is_null = has_null(table, names) & keys.where(has_null(parent.delta, names)).exists()
        with_nulls = [is_null] if table.c[names[0]].nullable else []
        return union_all(*(select(table).where(same) for same in (in_array, *with_nulls))).subquery()

    def _keys_fit_array(self) -> bool:
        return len(self._totals.parent.key_names) == 1 and self._delta.rows.count <= _MAX_ARRAY_KEYS

    def _is_scan_cheaper(self, searches: float) -> bool:
        # Comparing all value counts sorts the parent once for each counted column.
        if self._delta.rows.count < MIN_SCAN_ROWS or self._totals.value_counts:
            return False
        quote = self._conn.dialect.identifier_preparer.format_table
        tables = {"parent": quote(self._totals.parent.target), "totals": quote(self._totals.target)}
        size = self._conn.execute(_SCAN_BYTES, tables).scalar_one()
        return size <= searches * self._delta.rows.count * _BYTES_PER_SEARCH

    def _save(self, name: str, query: Query) -> Table:
        self._temporary.append(_saved(self._conn, f"_ratchet_totals_{self._number}_{name}", query))
        return self._temporary[-1]


def rows_if_damaged(conn: Connection, parent: Keyed, revised: Touched, head: int) -> FromClause | None:
    """Return the rows to recompute totals from, if a revision replaces rows that were modified outside ratchet.

    No difference is reliable then, because loads and migrations may or may not have carried the damage into the totals.
    The rows come from the deltas, which keeps out the damage that other replays have yet to repair.
    """
    return parent.state_at(head).subquery("_intact") if parent.is_damaged(conn, revised, head) else None


def subtract(
    conn: Connection, totals: Totals, rows: FromClause, txid: int, on_change: Callable[[Query], object]
) -> None:
    """Remove rows that the parent has lost from its totals, outside a commit. `on_change` gets the changed keys."""
    saved: list[Table] = []

    def save(name: str, query: Query) -> Table:
        saved.append(_saved(conn, f"_ratchet_totals_{name}", query))
        return saved[-1]

    new = Difference.of(totals, rows, negate=True).new_groups(conn, save)
    groups = save("groups", new.after)
    if totals.value_counts and new.recounted is not None:
        totals.value_counts.write(conn, new.recounted)
    on_change(select(*groups.c[*totals.key_names]))
    _store(conn, totals, groups, new.search, txid, None)
    for table in saved:
        table.drop(conn)


def _saved(conn: Connection, name: str, query: Query) -> Table:
    table = temporary(conn, name, query.selected_columns)
    conn.execute(sa.insert(table).from_select(table.c.keys(), query))
    return table


def recompute(conn: Connection, totals: Totals, last_txid: int, *, log: bool) -> int:
    """Correct the totals from all rows of the parent, outside a commit, and return the number of changed groups."""
    make_room(conn)
    txid = conn.execute(select(func.max(totals.parent.target.c._txid))).scalar() or last_txid
    if totals.value_counts:
        totals.value_counts.correct(conn, totals.parent.target)
    if not txid:
        return conn.execute(sa.delete(totals.target)).rowcount
    search = KeySearch.scanning(totals.target, totals.key_names)
    return sum(_store(conn, totals, totals.corrections(), search, txid, key_log.MIGRATION if log else None).values())


def _store(
    conn: Connection,
    totals: Totals,
    groups: FromClause,
    search: KeySearch,
    txid: int,
    log_as: key_log.Commit | None,
    column: DateColumn | None = None,
) -> dict[date | None, int]:
    """Write the groups, delete the empty ones, and return the number of both by date."""
    table, keys = totals.target, totals.key_names
    values: dict[str, sa.ColumnElement] = {**dict(groups.c.items()), TXID.name: sa.literal(txid, sa.BigInteger)}
    stays = groups.c[ROWS] > 0 if totals.key else groups.c[ALL.name].is_(True)
    write = insert(table).from_select(list(values), select(*values.values()).where(stays))
    updates: dict[str, sa.ColumnElement] = {name: write.excluded[name] for name in totals.value_names}
    updates[TXID.name] = func.greatest(table.c._txid, write.excluded._txid)
    empty = select(groups).where(~stays).subquery("_empty")
    statements = [
        write.on_conflict_do_update(index_elements=keys, set_=updates),
        *search.deletions(empty),
        *([key_log.entries(totals, groups, log_as)] if log_as else []),
    ]
    day = column.local_date(groups.c[column.name]) if column else sa.cast(sa.null(), sa.Date)
    counts = select(day, func.count()).select_from(groups).group_by(day)
    return {day: count for day, count in conn.execute(counts.add_cte(*(statement.cte() for statement in statements)))}
