"""Computes the rows that a keyed sink and its totals would have after some replays, without writing to them."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import sqlalchemy as sa
from sqlalchemy import Connection, Table, select

from ratchet.ledger.requests import among, is_selected
from ratchet.sinks.key_search import KeySearch, in_deltas
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.keys import count_rows, matches_in, txid_of_key
from ratchet.sinks.planning import Query
from ratchet.sinks.revisions.comparison import with_c_collation
from ratchet.sinks.revisions.impact import ChangedRows, saved
from ratchet.sinks.totals.difference import Difference
from ratchet.sinks.totals.sink import ROWS, Totals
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
        save = partial(saved, self._conn, totals)
        difference = Difference.of(totals, self._before, negate=True) + Difference.of(totals, self._after)
        new, names = difference.new_groups(self._conn, save), [column.name for column in totals.written]
        changed = save("changed", new.after)
        count_rows(self._conn, changed)
        after = select(*changed.c[*names]).where(changed.c[ROWS] > 0 if totals.key else sa.true())
        return ChangedRows(self._conn, totals, select(*self._stored(totals, changed).subquery().c[*names]), after)

    def _stored(self, sink: Keyed, keys: Table) -> Query:
        rows = KeySearch.indexed(self._conn, sink.target, sink.key_names, keys).rows(keys)
        return select(*(rows.c[column.name] for column in sink.state))
