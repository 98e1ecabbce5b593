"""Cached subtotals of an Accumulate's deltas, so that a revision need not read the whole history of its keys.

Subtracting the old delta from the table could neither revise a minimum nor repair a damaged row. A revision therefore
recomputes its keys, from the largest subtotals that exist and the deltas that none covers, and stores the subtotals
that it lacked. Loads never read or write them, and deleting any of them changes no result.

A subtotal merges one key's deltas in a block of `FANOUT ** level` committed transactions. It is a row of the delta
table, so it shares that table's indexes, privileges and schema changes. Its `_txid` is `level * LEVEL_STEP` plus the
last txid that it includes. That is above every head, which hides the row.

Functions that write need the rows lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import sqlalchemy as sa
from sqlalchemy import CTE, ColumnElement, Connection, FromClause, Select, Table, func, select
from sqlalchemy.exc import DataError, IntegrityError

from ratchet.sinks.bulk_merge import disabled_plans
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.keys import same_keys, txid_of_key

LEVEL_STEP = 2**56
FANOUT = 8
"""The number of blocks in a block of the next level. Stored subtotals depend on it and on `LEVEL_STEP`."""
MIN_ROWS = 4
"""A subtotal is stored only if it saves reading this many rows."""
MIN_HEAD = 64
"""A shorter history is cheaper to read in full."""

_OTHER_PLANS = ("seqscan", "bitmapscan")
Query = Select[*tuple[Any, ...]]


def _number(value: int) -> ColumnElement[int]:
    """Return a constant. PostgreSQL cannot match expressions with parameters in GROUP BY."""
    return sa.literal_column(f"{value:d}::bigint", sa.BigInteger)


@dataclass(frozen=True)
class _Level:
    """The blocks of one size. Level 0 is the deltas themselves."""

    number: int

    @property
    def size(self) -> int:
        return FANOUT**self.number

    @property
    def offset(self) -> int:
        return self.number * LEVEL_STEP

    def start(self, txid: int) -> int:
        """Return the first txid of the block that contains a transaction."""
        return txid - txid % self.size

    def bounds(self, txid: ColumnElement[int]) -> tuple[ColumnElement[int], ColumnElement[int]]:
        """Return the first txid of a transaction's block, and that of the next block."""
        start = txid // _number(self.size) * _number(self.size)
        return start, start + _number(self.size)


def _levels(head: int) -> list[_Level]:
    """Return the levels that can have subtotals, highest first."""
    return [_Level(n) for n in range(head.bit_length(), 0, -1) if FANOUT**n <= head]


def discard(conn: Connection, deltas: Table, first: int, last: int) -> None:
    """Delete every key's subtotals that cover a transaction from `first` to `last`."""
    with disabled_plans(conn, "seqscan"):
        highest = conn.execute(select(deltas.c._txid).order_by(deltas.c._txid.desc()).limit(1)).scalar() or 0
        ranges = [
            deltas.c._txid.between(level.offset + level.start(first), level.offset + level.start(last) + level.size - 1)
            for level in map(_Level, range(1, highest // LEVEL_STEP + 1))
        ]
        if ranges:
            conn.execute(sa.delete(deltas).where(sa.or_(*ranges)))


class Subtotals:
    """A sink's subtotals up to a head.

    `aggregate` takes a measure's column and returns its sum, minimum or maximum.
    """

    def __init__(
        self, conn: Connection, sink: Keyed, head: int, aggregate: Callable[[ColumnElement[Any]], ColumnElement[Any]]
    ):
        self._conn, self._sink, self._head, self._aggregate = conn, sink, head, aggregate
        self._deltas, self._keys = sink.delta, sink.key_names
        self._names = [column.name for column in sink.written]
        self._measures = [name for name in self._names if name not in self._keys]

    def recompute(self, result: Table, keys: FromClause, same_key: ColumnElement[bool], revised: int) -> None:
        """Insert the totals of the keys into `result`, and store the missing subtotals."""
        history = self._history(keys, same_key)
        rows = select(*keys.c, history).select_from(keys.join(history, sa.true())).cte("_rows")
        totals = self._sink.reduced(rows, self._names)
        statement = sa.insert(result).from_select(totals.selected_columns.keys(), totals)
        missing = sa.union_all(*(self._missing(rows, level, revised) for level in _levels(self._head)))
        store = sa.insert(self._deltas).from_select([*self._keys, *self._measures, "_txid", "_writer"], missing)
        with disabled_plans(self._conn, *_OTHER_PLANS):
            # A subtotal can overflow, or violate a constraint that the user added, although the total does not.
            with suppress(DataError, IntegrityError), self._conn.begin_nested():
                self._conn.execute(statement.add_cte(store.cte("_stored")))
                return
            self._conn.execute(statement)

    def _history(self, keys: FromClause, same_key: ColumnElement[bool]) -> FromClause:
        """Select rows that include each delta of a key once. Each level is searched where the higher ones have none."""
        deltas, indexed = self._deltas, txid_of_key(self._deltas)
        uncovered = func.int8multirange(func.int8range(_number(0), _number(self._head + 1)))
        parts: list[CTE] = []
        for level in (*_levels(self._head), _Level(0)):
            ranges = select(func.unnest(uncovered).label("_range")).subquery()
            offset, txids = _number(level.offset), ranges.c._range
            tags = (deltas.c._txid - offset).label("_txid"), _number(level.number).label("_level")
            search = select(*deltas.c[*self._measures], *tags).correlate(keys, ranges)
            search = search.where(same_key, indexed >= func.lower(txids) + offset, indexed < func.upper(txids) + offset)
            # OFFSET keeps PostgreSQL from making this a join, which could read all of the key's rows.
            rows = search.offset(sa.literal_column("0")).lateral()
            part = select(rows).select_from(ranges.join(rows, sa.true())).cte(f"_level_{level.number}")
            parts.append(part)
            covered = func.coalesce(func.range_agg(func.int8range(*level.bounds(part.c._txid))), func.int8multirange())
            uncovered = uncovered.op("-")(select(covered).scalar_subquery())
        return sa.union_all(*map(select, parts)).add_cte(*parts, nest_here=True).lateral("_history")

    def _missing(self, rows: FromClause, level: _Level, revised: int) -> Query:
        """Select a level's new subtotals, except in the revised block, which the next replay is likely to change."""
        keys, txid, own = rows.c[*self._keys], rows.c._txid, level.start(revised)
        measures = map(self._aggregate, rows.c[*self._measures])
        return (
            select(*keys, *measures, func.max(txid) + _number(level.offset), _number(0))
            .where(rows.c._level < level.number, txid < level.start(self._head + 1))
            .where(~txid.between(own, own + level.size - 1))
            .group_by(*keys, txid // _number(level.size))
            .having(func.count() >= MIN_ROWS)
        )

    def damaged(self, since: int) -> Iterator[tuple[int, int]]:
        """Yield the first and last txid of each block from `since` on whose subtotals differ from its deltas."""
        deltas, indexed = self._deltas, txid_of_key(self._deltas)
        stored = deltas.alias("_stored")
        for level in _levels(self._head):
            txid = stored.c._txid - _number(level.offset)
            start, end = level.bounds(txid)
            in_block = (
                select(deltas).where(same_key, indexed >= start, indexed < end).correlate(stored)
                for same_key in same_keys(deltas, stored, self._keys)
            )
            rows = sa.union_all(*in_block).subquery()
            expected = func.row(*map(self._aggregate, rows.c[*self._measures]), func.max(rows.c._txid))
            differs = select(expected.is_distinct_from(func.row(*stored.c[*self._measures], txid))).correlate(stored)
            first = level.start(since + level.size - 1) if since > 1 else 0
            blocks = (
                select(start)
                .where(stored.c._txid.between(level.offset + first, level.offset + LEVEL_STEP - 1))
                .group_by(start, *stored.c[*self._keys])
                .having(func.bool_or(differs.scalar_subquery()) | (func.count() > 1))
            )
            with disabled_plans(self._conn, *_OTHER_PLANS):
                starts = self._conn.scalars(blocks.distinct().order_by(start)).all()
            yield from ((max(each, 1), each + level.size - 1) for each in starts)
