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

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Protocol

import sqlalchemy as sa
from sqlalchemy import CTE, ColumnElement, Connection, FromClause, Select, Table, func, select
from sqlalchemy.exc import DataError, IntegrityError

from ratchet.sinks.keys import same_keys, txid_of_key
from ratchet.sinks.planning import disabled_plans

LEVEL_STEP = 2**56
FANOUT = 8
"""The number of blocks in a block of the next level. Stored subtotals depend on it and on `LEVEL_STEP`."""
MIN_ROWS = 4
"""A subtotal is stored only if it saves reading this many rows."""
MIN_HEAD = 64
"""A shorter history is cheaper to read in full."""

_OTHER_PLANS = ("seqscan", "bitmapscan")
_END = sa.bindparam("_end", type_=sa.BigInteger)
"""The txid after the head."""
_REVISED = sa.bindparam("_revised", type_=sa.BigInteger)
Query = Select[*tuple[Any, ...]]


class Aggregates(Protocol):
    """The members of an Accumulate that subtotals need."""

    @property
    def delta(self) -> Table: ...

    @property
    def key_names(self) -> list[str]: ...

    @property
    def measures(self) -> list[str]: ...

    def merge_measure(self, measure: ColumnElement[Any]) -> ColumnElement[Any]: ...

    def reduced(self, deltas: FromClause, names: Sequence[str]) -> Query: ...


def _number(value: int) -> ColumnElement[int]:
    """Return a constant. PostgreSQL cannot match expressions with parameters in GROUP BY."""
    return sa.literal_column(f"{value:d}::bigint", sa.BigInteger)


@dataclass(frozen=True)
class _Level:
    """The blocks of one size. Level 0 is the deltas themselves."""

    number: int
    size: int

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


def _level(number: int) -> _Level:
    return _Level(number, FANOUT**number)


def _levels(head: int) -> tuple[_Level, ...]:
    """Return the levels that can have subtotals, highest first."""
    return tuple(_level(n) for n in range(head.bit_length(), 0, -1) if FANOUT**n <= head)


def discard(conn: Connection, deltas: Table, first: int, last: int) -> None:
    """Delete every key's subtotals that cover a transaction from `first` to `last`."""
    with disabled_plans(conn, "seqscan"):
        highest = conn.execute(select(deltas.c._txid).order_by(deltas.c._txid.desc()).limit(1)).scalar() or 0
        ranges = [
            deltas.c._txid.between(level.offset + level.start(first), level.offset + level.start(last) + level.size - 1)
            for level in map(_level, range(1, highest // LEVEL_STEP + 1))
        ]
        if ranges:
            conn.execute(sa.delete(deltas).where(sa.or_(*ranges)))


def recompute(
    conn: Connection, sink: Aggregates, result: Table, keys: Table, same_key: ColumnElement[bool], txid: int, head: int
) -> None:
    """Insert the keys' totals into `result` for a revision of `txid`, and store the missing subtotals."""
    reading, storing = _statements(sink, result, keys, same_key, _levels(head))
    parameters = {_END.key: head + 1, _REVISED.key: txid}
    with disabled_plans(conn, *_OTHER_PLANS):
        # A subtotal can overflow, or violate a constraint that the user added, although the total does not.
        with suppress(DataError, IntegrityError), conn.begin_nested():
            conn.execute(storing, parameters)
            return
        conn.execute(reading, parameters)


@lru_cache(maxsize=128)
def _statements(
    sink: Aggregates, result: Table, keys: Table, same_key: ColumnElement[bool], levels: tuple[_Level, ...]
) -> tuple[Query, Query]:
    """Build the statement without and with the storing of subtotals, which can take longer than running it."""
    deltas, indexed, names = sink.delta, txid_of_key(sink.delta), [*sink.key_names, *sink.measures]
    # Most keys of a sink with many keys have no subtotal, and need no search of each level.
    cached = select(indexed.label("_txid")).where(same_key, indexed >= _number(LEVEL_STEP)).correlate(keys)
    cached = cached.order_by(indexed).limit(_number(1)).lateral("_cached")
    plain = _search(sink, _level(0), same_key, _number(0), _END).where(cached.c._txid.is_(None))
    layered = select(_history(sink, keys, same_key, levels)).where(cached.c._txid.is_not(None)).offset(_number(0))
    history = sa.union_all(plain.correlate(keys, cached), layered.correlate(cached)).lateral("_either")
    rows = select(keys, history).select_from(keys.outerjoin(cached, sa.true()).join(history, sa.true())).cte("_rows")
    totals = sa.insert(result).from_select([*names, "_txid"], sink.reduced(rows, names))
    missing = sa.union_all(*(_missing(sink, rows, level) for level in levels))
    store = sa.insert(deltas).from_select([*names, "_txid", "_writer"], missing)
    reading = select(sa.true()).add_cte(totals.cte("_totals"))
    return reading, reading.add_cte(store.cte("_stored"))


def _search(
    sink: Aggregates, level: _Level, same_key: ColumnElement[bool], start: ColumnElement[int], end: ColumnElement[int]
) -> Query:
    """Select a key's rows of one level, from transaction `start` until before `end`."""
    deltas, indexed, offset = sink.delta, txid_of_key(sink.delta), _number(level.offset)
    tags = (deltas.c._txid - offset).label("_txid"), _number(level.number).label("_level")
    rows = select(*deltas.c[*sink.measures], *tags).where(same_key, indexed >= start + offset, indexed < end + offset)
    # OFFSET keeps PostgreSQL from making this a join, which could read all of the key's rows.
    return rows.offset(_number(0))


def _history(sink: Aggregates, keys: Table, same_key: ColumnElement[bool], levels: tuple[_Level, ...]) -> FromClause:
    """Select rows that include each delta of a key once. Each level is searched where the higher ones have none."""
    uncovered = func.int8multirange(func.int8range(_number(0), _END))
    parts: list[CTE] = []
    for level in (*levels, _level(0)):
        ranges = select(func.unnest(uncovered).label("_range")).subquery()
        search = _search(sink, level, same_key, func.lower(ranges.c._range), func.upper(ranges.c._range))
        rows = search.correlate(keys, ranges).lateral()
        part = select(rows).select_from(ranges.join(rows, sa.true())).cte(f"_level_{level.number}")
        parts.append(part)
        covered = func.coalesce(func.range_agg(func.int8range(*level.bounds(part.c._txid))), func.int8multirange())
        uncovered = uncovered.op("-")(select(covered).scalar_subquery())
    return sa.union_all(*map(select, parts)).add_cte(*parts, nest_here=True).lateral("_history")


def _missing(sink: Aggregates, rows: FromClause, level: _Level) -> Query:
    """Select a level's new subtotals, except in the revised block, which the next replay is likely to change."""
    keys, size = rows.c[*sink.key_names], _number(level.size)
    block, measures = rows.c._txid // size, map(sink.merge_measure, rows.c[*sink.measures])
    return (
        select(*keys, *measures, func.max(rows.c._txid) + _number(level.offset), _number(0))
        .where(rows.c._level < level.number, block < _END // size, block != _REVISED // size)
        .group_by(*keys, block)
        .having(func.count() >= MIN_ROWS)
    )


def damaged(conn: Connection, sink: Aggregates, since: int, head: int) -> Iterator[tuple[int, int]]:
    """Yield the first and last txid of each block from `since` on whose subtotals differ from its deltas."""
    deltas, indexed, stored = sink.delta, txid_of_key(sink.delta), sink.delta.alias("_stored")
    for level in _levels(head):
        txid = stored.c._txid - _number(level.offset)
        start, end = level.bounds(txid)
        in_block = (
            select(deltas).where(same_key, indexed >= start, indexed < end).correlate(stored)
            for same_key in same_keys(deltas, stored, sink.key_names)
        )
        rows = sa.union_all(*in_block).subquery()
        expected = func.row(*map(sink.merge_measure, rows.c[*sink.measures]), func.max(rows.c._txid))
        differs = select(expected.is_distinct_from(func.row(*stored.c[*sink.measures], txid))).correlate(stored)
        first = level.start(since + level.size - 1) if since > 1 else 0
        blocks = (
            select(start)
            .where(stored.c._txid.between(level.offset + first, level.offset + LEVEL_STEP - 1))
            .group_by(start, *stored.c[*sink.key_names])
            .having(func.bool_or(differs.scalar_subquery()) | (func.count() > 1))
        )
        with disabled_plans(conn, *_OTHER_PLANS):
            starts = conn.scalars(blocks.distinct().order_by(start)).all()
        yield from ((max(each, 1), each + level.size - 1) for each in starts)
