"""The Upsert of a connector's changes, whose rows also depend on unchanged values and truncations.

A delta row may have the marker of `values.unchanged`, which takes the value of the key's previous version. If there is
none, or it is a deletion, the key has no row. Rows up to the source table's last truncation count as deleted. Both
rules are applied whenever deltas are merged, so replays give the same table in any order.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, FromClause, Table, and_, case, func, or_, select, tuple_
from sqlalchemy.dialects.postgresql import JSONB

from ratchet.ledger.requests import among
from ratchet.ledger.schema import targets
from ratchet.sinks import delta
from ratchet.sinks.key_search import KeySearch
from ratchet.sinks.keys import count_rows, distinct_on, same_keys, temporary, txid_of_key
from ratchet.sinks.planning import Query, by_index
from ratchet.sinks.port import Applied, Delta, Rows, Taken, Touched
from ratchet.sinks.revisions import exchanged
from ratchet.sinks.schema import deferred_indexes
from ratchet.sinks.types import DELETED, TXID, sql_type
from ratchet.sinks.upsert import Upsert
from ratchet.spec.change_streams import columns_fed_by, nested_columns
from ratchet.spec.columns import Column
from ratchet.spec.source import Topic
from ratchet.values.unchanged import marker_of, sql_text

if TYPE_CHECKING:
    import pyarrow as pa  # pyright: ignore[reportMissingTypeStubs]

Position = tuple[int, int]
"""A txid and an offset."""
Searches = Callable[[FromClause, Column], Sequence[Query]]
"""Selects a row's previous value of a column. The first query that has a result decides."""
_FIRST = sa.literal_column("1", sa.Integer)


class Unresolved(NamedTuple):
    """A record whose unchanged value of a column has no previous value."""

    txid: int
    partition: int
    offset: int
    column: str


@dataclass(frozen=True)
class _MarkedDelta(Delta):
    """A load in which some rows have the marker."""

    columns: Sequence[Column] = ()


class ConnectorUpsert(Upsert, frozen=True):
    """The working sink of an Upsert that reads a connector's topic. Its deltas keep what `change_checks` compares."""

    watched: tuple[str, ...] = ()
    """The columns in which a null may stand for an unchanged large value."""

    @property
    def revises_in_place(self) -> bool:
        """The check of nulls compares all staged rows of a key."""
        return not self.watched

    def _null_masks(self, rows: Any) -> list[Any]:
        nulls = [rows[name].is_null().to_numpy() for name in self.watched if rows[name].null_count]
        return [*nulls, rows[DELETED.name].to_numpy()] if nulls else []


class OrderedChanges(ConnectorUpsert, frozen=True):
    """The working sink of a change stream's Upsert with `order`."""

    def to_store(self, rows: Any) -> Any:
        """Also keep each key's last row and last deletion in each partition."""
        from ratchet.sinks import combine

        masks = self._null_masks(rows) or [rows[DELETED.name].to_numpy()]
        return combine.united([self.combine(rows), self._last_rows(rows, masks, by_offset=True)], self.key_names)

    def has_deletions(self, conn: Connection) -> bool:
        return self._has_deleted(conn, sys.maxsize)


class ChangeTable(ConnectorUpsert, frozen=True):
    """The working sink of an Upsert without `order` that reads a connector's topic.

    `ratchet.targets.changes` is null until its deltas need these rules. It then has the position of the last
    `truncation`, and the transactions in which an operator has accepted `unresolved` rows.
    """

    def to_store(self, rows: pa.Table) -> pa.Table:  # pyright: ignore[reportUnknownParameterType, reportUnknownMemberType]
        """Also keep the earlier rows of a key that its last one takes values from."""
        from ratchet.sinks import unchanged_rows

        masks = unchanged_rows.find(rows, self.fields)  # pyright: ignore[reportUnknownMemberType, reportUnknownArgumentType]
        return self._last_rows(rows, [*masks.values(), *self._null_masks(rows)])  # pyright: ignore[reportUnknownMemberType, reportUnknownVariableType, reportUnknownArgumentType]

    def fold(self, conn: Connection, of: Delta) -> Applied:
        deltas, is_own = self.delta.c, self.delta.c["_txid"] == of.txid
        if of.truncation is not None:
            if of.awaited_as is not None:
                exchanged.note(conn, of.pipeline, self.table, (of.txid, 0), select(*self.target.c[*self.key_names]))
            conn.execute(self.target.delete())
            self._note(conn, truncation=[of.txid, of.truncation])
        if not (columns := self.marked_columns(conn, of.rows)):
            return super().fold(conn, of)
        self._note(conn)
        self._check_state(conn, of)
        # A key that is deleted and then returns without its values must not keep its old row.
        deleted = select(*deltas[*self.key_names]).where(is_own, deltas[DELETED.name]).subquery()
        for deletion in KeySearch.indexed(conn, self.target, self.key_names, deleted).deletions(deleted):
            conn.execute(deletion)
        # Previous values are searched for once for each row.
        with by_index(conn):
            return super().fold(conn, _MarkedDelta(**vars(of), columns=columns))

    def _fold_in_bulk(self, conn: Connection, of: Delta) -> Applied | None:
        return None if isinstance(of, _MarkedDelta) or of.truncation is not None else super()._fold_in_bulk(conn, of)

    def _loaded(self, merged: FromClause, of: Delta) -> Query:
        """Earlier transactions' values come from the table, so that a load does not depend on the history."""
        if not isinstance(of, _MarkedDelta):
            rows = Upsert.living(self, merged)
            return rows if of.truncation is None else rows.where(merged.c["_offset"] > of.truncation)

        def searches(rows: FromClause, column: Column) -> list[Query]:
            stored = self.target.alias()
            in_table = select(stored.c[column.name]).where(self._is_same_key(stored, rows))
            return [self._previous(self.delta, rows, column, of.txid), in_table]

        return Upsert.living(self, self._settled(merged, searches, of.columns))

    def living(self, reduced: FromClause) -> Query:
        return super().living(self.settled(reduced))

    def settled(self, reduced: FromClause) -> FromClause:
        """Fill in the values of keys' last versions, and omit those that are truncated or lack a value."""
        return self._settled(reduced, self._in(self.delta))

    def state_of(self, conn: Connection, versions: FromClause) -> Query:
        filled = self._last_filled(conn, versions, "versions")
        return super().living(select(filled).where(~self._is_marked(filled)).subquery())

    def unresolved_in(self, conn: Connection, versions: FromClause) -> list[Unresolved]:
        """Like `unresolved`, for all versions of some keys that a preview has computed."""
        if conn.scalar(select(_FIRST).where(self._is_marked(versions)).select_from(versions).limit(1)) is None:
            return []
        return self._first_marked(conn, last := self._last_filled(conn, versions, "marked"), last)

    def _last_filled(self, conn: Connection, versions: FromClause, purpose: str) -> FromClause:
        saved = temporary(conn, self._named(purpose), versions.c)
        conn.execute(sa.insert(saved).from_select(saved.c.keys(), select(versions)))
        sa.Index(self._named(f"{purpose}_keys"), *saved.to_metadata(sa.MetaData()).c[*self.key_names]).create(conn)
        count_rows(conn, saved)
        return self._filled(self.reduced(saved, self._names).subquery(), self._in(saved))

    def kept_in_base(self, reduced: FromClause) -> Query:
        """A row that lacks a value stays, so that it is still reported."""
        return super().kept_in_base(self._filled(reduced, self._in(self.delta)))

    def merge(self, conn: Connection, after: int, until: int) -> int:
        txid, offset = self.truncation(conn)
        is_gone = self.delta.c["_txid"] <= min(txid, until), _position(self.delta) <= (txid, offset)
        truncated = conn.execute(self.delta.delete().where(*is_gone)).rowcount if after < txid else 0
        return truncated + super().merge(conn, after, until)

    def replace(self, conn: Connection, of: Delta, head: int) -> Touched:
        """With a `truncation`, the caller holds the pipeline's lock."""
        if of.truncation is not None:
            self._note(conn, truncation=[of.txid, of.truncation])
        if self.needs_rules(conn) or self.marked_columns(conn, of.rows):
            return super().replace(conn, of, head)
        return _plain(self).replace(conn, of, head)

    def _also_touched(self, of: Delta) -> list[Query]:
        if of.truncation is None:
            return []
        return [select(*self.target.c[*self.key_names]).where(_position(self.target) < (of.txid, of.truncation))]

    def is_damaged(self, conn: Connection, left: Touched, head: int) -> bool:
        return (super() if self.needs_rules(conn) else _plain(self)).is_damaged(conn, left, head)

    def refold(self, conn: Connection, of: Delta, left: Touched | Taken | None, head: int) -> Applied:
        if self.marked_columns(conn, of.rows):
            self._note(conn)
        return (super() if self.needs_rules(conn) else _plain(self)).refold(conn, of, left, head)

    def unlike(self, conn: Connection, head: int, since: int = 1) -> int:
        return (super() if self.needs_rules(conn) else _plain(self)).unlike(conn, head, since)

    def needs_rules(self, conn: Connection) -> bool:
        """Return whether a commit has had a marker or a truncation. Until then, simpler statements suffice."""
        return conn.scalar(select(targets.c.changes).where(self._is_target)) is not None

    def marked_columns(self, conn: Connection, rows: Rows, names: Collection[str] | None = None) -> list[Column]:
        """Return the columns, or those among some lowercase names, in which one of the rows has the marker."""
        columns = [each for each in self._fillable if names is None or each.name.lower() in names]
        if not (columns and rows.count):
            return []
        stored = delta.select_rows(rows, self).subquery()
        query = select(*(func.bool_or(stored.c[each.name] == _marker(each)) for each in columns))
        with by_index(conn):
            flags = conn.execute(query.where(self._is_marked(stored))).one()
        return [column for column, is_marked in zip(columns, flags, strict=True) if is_marked]

    def truncation(self, conn: Connection) -> Position:
        """Return the position of the last truncation that was applied, or zeros."""
        txid, offset = self._notes(conn).get("truncation", (0, 0))
        return txid, offset

    def accepted_txids(self, conn: Connection) -> list[int]:
        """Return the transactions in which an operator has accepted `unresolved` rows."""
        return self._notes(conn).get("unresolved", [])

    def accept_unresolved(self, conn: Connection, txids: Collection[int]) -> None:
        self._note(conn, unresolved=sorted({*self.accepted_txids(conn), *txids}))

    def marked_keys(self, txids: Sequence[int]) -> FromClause:
        """Select the keys that have the marker in these transactions."""
        is_marked = among(self.delta.c["_txid"], txids), self._is_marked(self.delta)
        return select(*self.delta.c[*self.key_names]).where(*is_marked).distinct().subquery()

    def deleted_keys(self, keys: FromClause) -> FromClause:
        """Select those of the keys that a delta has deleted."""
        return (
            select(keys)
            .where(sa.exists().where(self._is_same_key(self.delta, keys), self.delta.c[DELETED.name]))
            .subquery()
        )

    def filled_row(self, conn: Connection, txid: int | None = None) -> Unresolved | None:
        """Return the record of a row, of one transaction or of any, that has kept its previous version's value."""
        if not self.needs_rules(conn):
            return None
        stored, rows = self.target, self.delta
        is_row = self._is_same_key(stored, rows), _position(stored) == _position(rows)
        query = select(rows).where(self._is_marked(rows), sa.exists().where(*is_row))
        marked = (query if txid is None else query.where(rows.c["_txid"] == txid)).subquery()
        return next(iter(self._first_marked(conn, marked, marked)), None)

    def unresolved(self, conn: Connection, keys: FromClause, head: int) -> list[Unresolved]:
        """Return one record of each transaction that has a key's last change, and gives no row for lack of a value."""
        if not self._fillable:
            return []
        stored = select(_FIRST).where(self._is_same_key(self.target, keys)).limit(1).scalar_subquery()
        absent = select(keys).where(stored.is_(None)).subquery()
        last = self._last(self._is_same_key(self.delta, absent), txid_of_key(self.delta) <= head)
        with by_index(conn):
            return self._first_marked(conn, last, absent.join(last, sa.true()))

    def _first_marked(self, conn: Connection, last: FromClause, rows: FromClause) -> list[Unresolved]:
        column = case(*((last.c[each.name] == _marker(each), each.name) for each in self._fillable))
        query = select(last.c["_txid"], last.c["_partition"], last.c["_offset"], column)
        query = query.select_from(rows).where(self._is_marked(last), self._is_after_truncation(last))
        query = distinct_on(query, last.c["_txid"]).order_by(last.c["_txid"], last.c["_offset"])
        return [Unresolved(*row) for row in conn.execute(query)]

    def without_previous_value(self, conn: Connection, keys: FromClause) -> list[tuple[int, int, int]]:
        """Return the txid, partition and offset of these keys' rows whose values the deltas no longer give."""
        if not self.needs_rules(conn):
            return []
        stored = KeySearch.indexed(conn, self.target, self.key_names, keys).rows(keys)
        is_row = self._is_same_key(self.delta, stored), txid_of_key(self.delta) == stored.c["_txid"]
        versions = select(self.delta).where(*is_row, self.delta.c["_offset"] == stored.c["_offset"]).subquery()
        rows = self._filled(versions, self._in(self.delta))
        query = select(rows.c["_txid"], rows.c["_partition"], rows.c["_offset"]).where(self._is_marked(rows))
        return [(txid, partition, offset) for txid, partition, offset in conn.execute(query)]

    def has_marker_at(self, conn: Connection, txid: int, partition: int, offset: int) -> bool:
        is_record = tuple_(*self.delta.c["_txid", "_partition", "_offset"]) == (txid, partition, offset)
        return conn.scalar(select(_FIRST).where(is_record, self._is_marked(self.delta)).limit(1)) is not None

    @property
    def _fillable(self) -> list[Column]:
        return [column for column in self.fields if marker_of(column.type) is not None]

    def _is_marked(self, rows: FromClause) -> ColumnElement[bool]:
        is_marker = or_(sa.false(), *(rows.c[column.name] == _marker(column) for column in self._fillable))
        return and_(~rows.c[DELETED.name], is_marker.self_group().is_(True))

    def _is_same_key(self, one: FromClause, other: FromClause) -> ColumnElement[bool]:
        # A null in a key is a bad row.
        return same_keys(one, other, self.key_names)[0]

    def _is_after_truncation(self, rows: FromClause) -> ColumnElement[bool]:
        parts = (targets.c.changes["truncation"][number].astext.cast(sa.BigInteger) for number in (0, 1))
        stored = (func.coalesce(select(each).where(self._is_target).scalar_subquery(), 0) for each in parts)
        return _position(rows) > tuple_(*stored)

    def _previous(self, table: Table, rows: FromClause, column: Column, txid: int | None = None) -> Query:
        """Select the value of the last earlier version that has one, in one transaction or in all."""
        versions, marker = table.alias(), _marker(column)
        value, is_deletion, indexed = versions.c[column.name], versions.c[DELETED.name], txid_of_key(versions)
        query = select(case((is_deletion, marker), else_=value)).where(
            self._is_same_key(versions, rows),
            indexed <= rows.c[TXID.name] if txid is None else indexed == txid,
            _position(versions) < _position(rows),
            self._is_after_truncation(versions),
            is_deletion | value.is_distinct_from(marker),
        )
        return query.order_by(indexed.desc(), versions.c["_offset"].desc()).limit(1)

    def _in(self, table: Table) -> Searches:
        return lambda rows, column: [self._previous(table, rows, column)]

    def _filled(self, rows: FromClause, searches: Searches, columns: Sequence[Column] = ()) -> FromClause:
        values: dict[str, ColumnElement[Any]] = dict(rows.c.items())
        for column in columns or self._fillable:
            value, marker = rows.c[column.name], _marker(column)
            # A null is a value too, as in a column that was added later, so each search returns a whole row.
            previous: ColumnElement[Any] = marker
            for search in reversed(searches(rows, column)):
                search = search.correlate(rows)
                previous = case((search.exists(), search.scalar_subquery()), else_=previous)
            values[column.name] = case((and_(value == marker, ~rows.c[DELETED.name]), previous), else_=value)
        query = select(*(value.label(name) for name, value in values.items())).where(self._is_after_truncation(rows))
        # OFFSET keeps PostgreSQL from repeating the searches for each use of a column.
        return query.offset(sa.literal_column("0")).subquery()

    def _settled(self, rows: FromClause, searches: Searches, columns: Sequence[Column] = ()) -> FromClause:
        filled = self._filled(rows, searches, columns)
        return select(filled).where(~self._is_marked(filled)).subquery()

    @property
    def _is_target(self) -> ColumnElement[bool]:
        return tuple_(targets.c.schema, targets.c.name) == self.table

    def _notes(self, conn: Connection) -> dict[str, list[int]]:
        return conn.scalar(select(targets.c.changes).where(self._is_target)) or {}

    def _note(self, conn: Connection, **notes: list[int]) -> None:
        """The caller holds the pipeline's lock."""
        # The rules search the deltas for single keys, also in later transactions. A note prevents another deferral.
        deferred_indexes.build(conn, self.delta)
        merged = func.coalesce(targets.c.changes, sa.cast({}, JSONB)).op("||")(sa.cast(notes, JSONB))
        is_new = targets.c.changes.is_distinct_from(merged.self_group())
        conn.execute(targets.update().where(self._is_target, is_new).values(changes=merged))


def working(declaration: Upsert, source: Topic) -> Upsert:
    """Return the sink that does the work of a validated Upsert of a connector's topic."""
    if type(declaration) is not Upsert or (declaration.order and not source.deletes):
        return declaration
    nested = [c.name for c in nested_columns(source.value.row_columns)] if source.value.kind == "debezium" else []
    return _working(declaration, tuple(columns_fed_by(source, nested, declaration.fields)) if nested else ())


@lru_cache(maxsize=4096)
def _working(declaration: Upsert, watched: tuple[str, ...]) -> Upsert:
    return (OrderedChanges if declaration.order else ChangeTable).model_construct(**dict(declaration), watched=watched)


@lru_cache(maxsize=4096)
def _plain(sink: ChangeTable) -> Upsert:
    return ConnectorUpsert.model_construct(**dict(sink))


def _position(rows: FromClause) -> ColumnElement[Any]:
    return tuple_(txid_of_key(rows), rows.c["_offset"])


def _marker(column: Column) -> ColumnElement[Any]:
    marker = marker_of(column.type)
    assert marker is not None
    kind = sql_type(column.type)
    return sa.cast(sa.literal(sql_text(marker), sa.Text), sa.Text if isinstance(kind, sa.Text) else kind)
