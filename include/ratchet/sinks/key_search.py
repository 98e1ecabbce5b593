"""Finds the rows of given keys in a keyed sink's table or deltas, by the rules in `planning`. Null equals null.

No index serves IS NOT DISTINCT FROM. Delta tables index the hash of each key that has a null. A sink's table has only
its unique index, which needs a separate search for each combination of null columns.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, Delete, FromClause, Table, and_, select

from ratchet.sinks.keys import has_null, key_hash, same_keys
from ratchet.sinks.planning import Query, lookup, pairs

MAX_PATTERNS = 64
"""With more combinations of null columns, the table is scanned once instead."""
Filter = Callable[[FromClause], ColumnElement[bool]]
"""Builds a condition on the table's rows, which may also refer to the keys."""
_ADDRESS = ("tableoid", "ctid")


def _any_row(rows: FromClause) -> ColumnElement[bool]:
    return sa.true()


@dataclass(frozen=True)
class KeySearch:
    """A search in a sink's table, whose unique index has the columns `names`."""

    table: Table
    names: tuple[str, ...]
    patterns: tuple[tuple[bool, ...], ...] | None = None
    """Which columns are null, for each combination among the keys. If unknown, keys with nulls cost one scan."""

    @classmethod
    def scanning(cls, table: Table, names: list[str]) -> KeySearch:
        """Return a search for any keys. Only nullable composite keys leave the patterns unknown."""
        needs_patterns = len(names) > 1 and any(table.c[name].nullable for name in names)
        return cls(table, tuple(names), None if needs_patterns else ())

    @classmethod
    def indexed(cls, conn: Connection, table: Table, names: list[str], keys: FromClause) -> KeySearch:
        """Return a search for any of these keys that uses the index. This may read the keys."""
        search = cls.scanning(table, names)
        if search.patterns is not None:
            return search
        query = select(*(keys.c[name].is_(None) for name in names)).where(has_null(keys, names)).distinct()
        patterns = sorted(map(tuple, conn.execute(query)))
        return search if len(patterns) > MAX_PATTERNS else cls(table, search.names, tuple(patterns))

    def rows(self, keys: FromClause, where: Filter = _any_row) -> FromClause:
        """Select the table's row for each row of `keys`."""
        parts = [
            select(self.table).join_from(self.table, keys, same).where(where(self.table)) for same in self._joins(keys)
        ]
        return sa.union_all(*parts, *self._with_nulls(self.table, keys, where)).subquery()

    def deletions(self, keys: FromClause, where: Filter = _any_row) -> list[Delete]:
        """Return the statements that delete those rows. Call `lock` first if other sessions may update them."""
        joined = [sa.delete(self.table).where(same, where(self.table)) for same in self._joins(keys)]
        return joined + [sa.delete(self.table).where(each) for each in self._addresses(keys, where)]

    def lock(self, conn: Connection, keys: FromClause) -> None:
        """Lock the rows that `deletions` finds by their physical address, which an update would change."""
        if self.patterns is None:
            rows = select(self.table).where(has_null(self.table, list(self.names))).with_for_update()
        elif self.patterns:
            locking = (each.with_for_update(of=self.table).correlate(keys) for each in self._searches(self.table, keys))
            rows = lookup(keys, *(select(each.lateral()) for each in locking))
        else:
            return
        conn.execute(select(sa.func.count()).select_from(rows.subquery()))

    def _addresses(self, keys: FromClause, where: Filter) -> list[ColumnElement[bool]]:
        return [is_among(rows) for rows in self._with_nulls(addressed(self.table), keys, where)]

    def _joins(self, keys: FromClause) -> list[ColumnElement[bool]]:
        table, (first, *others) = self.table, self.names
        conditions = [and_(*(table.c[name] == keys.c[name] for name in self.names))]
        if not others and table.c[first].nullable:
            # The table has at most one such row, so every plan is linear.
            stored, wanted = table.c[first], keys.c[first]
            conditions.append(and_(stored.is_(None), wanted.is_(None), stored.is_not_distinct_from(wanted)))
        return conditions

    def _with_nulls(self, rows: FromClause, keys: FromClause, where: Filter) -> list[Query]:
        """Select the rows of composite keys that have a null."""
        if self.patterns is None:
            names = list(self.names)
            is_needed = select(keys).where(has_null(keys, names)).correlate(None).exists()
            candidates = select(rows).where(has_null(rows, names)).subquery()
            matches = pairs(candidates, keys, _same_hash(candidates, keys, names) & where(candidates))
            return [select(matches.subquery()).where(is_needed)]
        searches = [each.where(where(rows)) for each in self._searches(rows, keys)]
        return [lookup(keys, *searches)] if searches else []

    def _searches(self, rows: FromClause, keys: FromClause) -> list[Query]:
        def matches(name: str, is_null: bool) -> ColumnElement[bool]:
            return rows.c[name].is_(None) & keys.c[name].is_(None) if is_null else rows.c[name] == keys.c[name]

        return [select(rows).where(*map(matches, self.names, pattern)) for pattern in self.patterns or ()]


def in_deltas(
    deltas: FromClause, keys: FromClause, same_key: ColumnElement[bool], *where: ColumnElement[bool]
) -> Query:
    """Select the deltas that meet one of the conditions of `same_keys`. `keys` has only the key's columns."""
    if same_key.compare(same_keys(deltas, keys, keys.c.keys())[0]):
        return select(deltas).join_from(deltas, keys, same_key).where(*where)
    return lookup(keys, select(deltas).where(same_key, *where))


def without_index(rows: FromClause, keys: FromClause) -> Query:
    """Select the rows that have one of the keys, reading both once. `keys` has only the key's columns."""
    return pairs(rows, keys, _same_hash(rows, keys, keys.c.keys()))


def addressed(table: Table) -> FromClause:
    """Select a table's rows with their physical addresses."""
    return select(table, *(sa.column(name).label(f"_{name}") for name in _ADDRESS)).subquery()


def is_among(rows: Query) -> ColumnElement[bool]:
    """Return the condition for a DELETE of some `addressed` rows, because its table cannot be in a `lookup`."""
    addresses = rows.subquery().c[*(f"_{name}" for name in _ADDRESS)]
    return sa.tuple_(*map(sa.column, _ADDRESS)).in_(select(*addresses))


def _same_hash(rows: FromClause, keys: FromClause, names: list[str]) -> ColumnElement[bool]:
    are_same = (rows.c[name].is_not_distinct_from(keys.c[name]) for name in names)
    return and_(key_hash(rows, names) == key_hash(keys, names), *are_same)
