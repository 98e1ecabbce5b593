"""Computes the rows that a keyed sink and its totals would have after some replays, without writing to them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, Table, func, select

from ratchet.ledger.requests import among, is_selected
from ratchet.sinks.key_search import KeySearch, in_deltas
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.keys import count_rows, matches_in, txid_of_key
from ratchet.sinks.planning import Query
from ratchet.sinks.revisions.comparison import with_c_collation
from ratchet.sinks.revisions.impact import ChangedRows, saved
from ratchet.sinks.totals.sink import ROWS, Totals, value_count
from ratchet.sinks.types import TXID


class Projection:
    """The visible rows of the keys that replays touch, now and once `candidates` replace the deltas of `txids`.

    The connection must keep one snapshot, whose head is `head`.
    """

    def __init__(self, conn: Connection, sink: Keyed, candidates: Table, txids: Sequence[int], head: int):
        self._conn, self._sink = conn, sink
        deltas, names = sink.delta, [column.name for column in sink.written]
        replaced = select(*deltas.c[*sink.key_names]).where(is_selected(deltas.c._txid, txids))
        keys = saved(conn, sink, "touched", select(select(*candidates.c[*sink.key_names]).union(replaced).subquery()))
        count_rows(conn, keys)
        remains = txid_of_key(deltas) <= head, ~among(txid_of_key(deltas), txids)
        parts = [in_deltas(deltas, keys, same, *remains).subquery() for same in matches_in(conn, deltas, keys)]
        merged = sa.union_all(*(select(*rows.c[*names, TXID.name]) for rows in (candidates, *parts))).subquery()
        self.versions = merged
        """All deltas of those keys after the replays."""
        after = sink.state_of(conn, merged).subquery()
        self._before = saved(conn, sink, "before", self._stored(sink, keys))
        self._after = saved(conn, sink, "after", select(*after.c[*self._before.c.keys()]))

    def changes(self) -> ChangedRows:
        before, after = (with_c_collation(self._sink, select(rows)) for rows in (self._before, self._after))
        return ChangedRows(self._conn, self._sink, before, after)

    def changes_of(self, totals: Totals) -> ChangedRows:
        """Apply the sink's changes to one of its `of=` totals, as a commit does."""
        terms = totals.aggregate(self._before, negate=True), totals.aggregate(self._after)
        difference = saved(self._conn, totals, "difference", _summed(totals, *terms))
        count_rows(self._conn, difference)
        stored = self._stored(totals, difference).subquery()
        groups = _summed(totals, select(difference), select(*stored.c[*difference.c.keys()])).subquery()
        values: dict[str, ColumnElement[Any]] = dict(groups.c.items())
        for name in (column.name for column in totals.columns_of("sum")):
            values[f"{name}_sum"] = sa.case((groups.c[value_count(name)] > 0, groups.c[f"{name}_sum"]))
        names = [column.name for column in totals.written]
        after = select(*(values[name].label(name) for name in names))
        after = after.where(groups.c[ROWS] > 0) if totals.key else after
        return ChangedRows(self._conn, totals, select(*stored.c[*names]), after)

    def _stored(self, sink: Keyed, keys: Table) -> Query:
        rows = KeySearch.indexed(self._conn, sink.target, sink.key_names, keys).rows(keys)
        return select(*(rows.c[column.name] for column in sink.state))


def _summed(totals: Totals, *terms: Query) -> Query:
    rows = sa.union_all(*terms).subquery()
    keys = rows.c[*totals.key_names]
    return select(*keys, *(func.sum(rows.c[name]).label(name) for name in totals.value_names)).group_by(*keys)
