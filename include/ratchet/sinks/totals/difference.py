"""Computes the new rows of the groups that some changed rows of the parent belong to, without writing them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, FromClause, Table, func, select, union_all

from ratchet.sinks import averages
from ratchet.sinks.key_search import KeySearch
from ratchet.sinks.keys import count_rows
from ratchet.sinks.planning import Query, in_index_order
from ratchet.sinks.totals.sink import Totals, value_count, value_sum

Save = Callable[[str, Query], Table]
"""Stores a query's rows in a temporary table, given a name for it."""


@dataclass(frozen=True)
class NewGroups:
    """`after` has the new state of each changed group, and `_rows` 0 if it has become empty."""

    after: Query
    search: KeySearch
    recounted: Table | None
    """The value counts to store."""


@dataclass(frozen=True)
class Difference:
    """The changes of the sums and counts by group, and of the value counts if the totals have any."""

    totals: Totals
    sums: Query
    values: Query | None

    @classmethod
    def of(cls, totals: Totals, rows: FromClause, *, negate: bool = False) -> Difference:
        """Describe the addition of rows to the parent, or with `negate` their removal."""
        counts, values = totals.value_counts, None
        if counts:
            # Each counted column reads the rows, which are searched for only once.
            values = counts.count(select(*rows.c[*(column.name for column in totals.needed)]).cte(), negate=negate)
        return cls(totals, totals.aggregate(rows, negate=negate).having(func.count() > 0), values)

    def saved(self, save: Save, max_groups: int | None) -> Difference:
        """Evaluate it now, before the parent changes."""
        # The limit drops no group. It tells the planner that the unanalyzed table is small.
        sums = select(save("old_sums", self.sums)).limit(max_groups)
        return Difference(self.totals, sums, None if self.values is None else select(save("old_values", self.values)))

    def __add__(self, other: Difference) -> Difference:
        totals, counts, values = self.totals, self.totals.value_counts, None
        if counts and self.values is not None and other.values is not None:
            values = counts.summed(self.values, other.values)
        both = _merged(totals, totals.additive, self.sums, other.sums)
        return Difference(totals, select(both).where(sa.or_(*(both.c[n] != 0 for n in totals.additive))), values)

    def new_groups(self, conn: Connection, save: Save) -> NewGroups:
        """Add it to the stored totals."""
        totals, counts, recounted = self.totals, self.totals.value_counts, None
        table, keys = totals.target, totals.key_names
        sums = self.sums.cte("_difference")
        if counts or KeySearch.scanning(table, keys).patterns is None:
            # Another statement reads it too.
            sums = save("difference", self.sums)
            count_rows(conn, sums)
        terms, touched = [select(sums)], sums
        if counts and self.values is not None:
            changes = save("new_values", self.values)
            count_rows(conn, changes)
            with in_index_order(conn):
                recounted = save("recounted", counts.recount(changes, sums))
            count_rows(conn, recounted)
            terms.append(counts.effects(recounted))
            touched = select(*sums.c[*keys]).union(select(*changes.c[*keys])).cte("_touched")
        search = KeySearch.indexed(conn, table, keys, touched)
        stored = search.rows(touched)
        terms.append(select(*stored.c[*keys, *totals.additive, *totals.names_of("distinct")]))
        after = _state(totals, _merged(totals, [*totals.additive, *totals.names_of("distinct", "min", "max")], *terms))
        if counts:
            # Other values can give the same row.
            after = select(after.except_(select(*stored.c[*keys, *totals.value_names])).subquery())
        return NewGroups(after, search, recounted)


def _merged(totals: Totals, names: list[str], *terms: Query) -> FromClause:
    """Merge the terms' rows by key. A term need not have all columns."""
    keys, types = totals.key_names, totals.target.c
    parts = (term.subquery().c for term in terms)
    rows = union_all(
        *(
            select(*(part[n] if n in part else sa.cast(sa.null(), types[n].type).label(n) for n in (*keys, *names)))
            for part in parts
        )
    ).subquery()
    merged = (totals.merge_measure(rows.c[name]).label(name) for name in names)
    return select(*rows.c[*keys], *merged).group_by(*rows.c[*keys]).subquery()


def _state(totals: Totals, merged: FromClause) -> Query:
    values: dict[str, ColumnElement[Any]] = dict(merged.c.items())
    for name, total in totals.sums.items():
        values[name] = sa.case((merged.c[value_count(total)] > 0, merged.c[name]))
    for name in (column.name for column in totals.columns_of("avg")):
        values[f"{name}_avg"] = averages.in_sql(merged.c[value_sum(name)], merged.c[value_count(name)], trim=False)
    for name in totals.names_of("distinct"):
        values[name] = func.coalesce(merged.c[name], 0)
    return select(*(values[name].label(name) for name in (*totals.key_names, *totals.value_names)))
