"""Upsert: the last row of each key."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, ClassVar, Literal, NoReturn

import sqlalchemy as sa
from pydantic import field_validator, model_validator
from sqlalchemy import CTE, Connection, FromClause, Table, and_, case, func, or_, select
from sqlalchemy.sql.selectable import LateralFromClause

from ratchet.errors import Refused, StageMismatch
from ratchet.ledger.work import OffsetRange, counted
from ratchet.sinks import delta
from ratchet.sinks.bulk_merge import Update
from ratchet.sinks.delta_search import DeltaSearch
from ratchet.sinks.key_search import KeySearch
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.keys import distinct_on, same_keys, temporary, txid_of_key
from ratchet.sinks.planning import in_index_order, make_room, opaque
from ratchet.sinks.port import Applied, Delta, Rows, Taken, Touched
from ratchet.sinks.types import DELETED, POSITION, TXID
from ratchet.spec.change_streams import is_change_stream, is_row_key
from ratchet.spec.columns import Column, parse_columns
from ratchet.spec.declaration import optional_sink_columns, sink_columns
from ratchet.spec.source import Topic
from ratchet.spec.types import STRING, is_scalar

if TYPE_CHECKING:
    import pyarrow as pa


@dataclass(frozen=True, kw_only=True)
class _Moved(Touched):
    """The result of `replace` without an order column."""

    positions: Table
    """The key and partition of each row that the revision adds (`_is_new`) or removes, regardless of its values."""


class Upsert(Keyed, frozen=True):
    """The last row of each key.

    Of records with equal orders in two partitions none is the later, but by transaction and by offset. Where a person
    has said from where on keys are in other partitions, a record from there on is later than every one before.
    """

    fillfactor: ClassVar[int] = 50
    """A replay or a new snapshot updates every row of a page in one transaction."""
    kind: Literal["upsert"] = "upsert"
    key: str
    """The columns that make a key, as `"id bigint"`."""
    columns: str = ""
    """The columns beside the key. Omit them for a table of keys, such as a link table."""
    order: str | None = None
    """The column whose greatest value tells the last row; of equal ones the later record counts. Without it the key
    must be the Kafka key, whose records Kafka keeps in order in one partition; then, and only then, a tombstone deletes
    the row."""
    _check = field_validator("key")(sink_columns)
    _check_others = field_validator("columns")(optional_sink_columns)

    @model_validator(mode="after")
    def _names_fit(self) -> Upsert:
        keys, values = {c.name for c in self.key_columns}, {c.name for c in self.fields}
        if keys & values:
            raise ValueError(f"columns: {', '.join(sorted(keys & values))} is also in key. Declare it only there")
        if self.order is not None and self.order not in values:
            raise ValueError(f"order: {self.order!r} is not declared in columns")
        for part, columns in (("key", self.key_columns), ("order", [c for c in self.fields if c.name == self.order])):
            for column in columns:
                if not is_scalar(column.type):
                    raise ValueError(
                        f"{part}: {column.name!r} is a {column.type}, which cannot be sorted; use a scalar column"
                    )
        return self

    @property
    def key_columns(self) -> tuple[Column, ...]:
        return parse_columns(self.key)

    @property
    def fields(self) -> tuple[Column, ...]:
        """The declared columns beside the key."""
        return parse_columns(self.columns) if self.columns else ()

    @property
    def unsorted_text(self) -> list[str]:
        return [column.name for column in self.fields if column.type == STRING and column.name != self.order]

    @property
    def needs_key(self) -> bool:
        return self.order is None

    def mirrors_keys_of(self, source: Topic) -> bool:
        return set(self.key_names) == {c.name for c in source.key_columns}

    def misfit(self, source: Topic) -> str | None:
        if self.order is not None and source.tombstones == "delete":
            return (
                f"Upsert {self.name!r} has an order column, for which tombstones have no value: remove order, or set "
                'tombstones="dead_letter"'
            )
        # A job checks the key that a transform computes for a change stream.
        return self._key_misfit(source, may_differ=bool(source.key_columns))

    def lacks(self, source: Topic) -> str | None:
        return self._key_misfit(source, may_differ=is_row_key(source, self.key_names)) or super().lacks(source)

    def _key_misfit(self, source: Topic, *, may_differ: bool) -> str | None:
        has_delete_events = is_change_stream(source) and source.tombstones != "delete"
        if self.order is not None or self.mirrors_keys_of(source) or (has_delete_events and may_differ):
            return None
        return (
            f"Upsert {self.name!r} has no order column, so its key must be the Kafka key: "
            f"declare key in Topic with the same name{'' if is_change_stream(source) else ', or set order'}"
        )

    @property
    def takes_deletions(self) -> bool:
        return True

    @property
    def deletes_by(self) -> tuple[str, ...]:
        return (*self.key_names, *([self.order] if self.order else []))

    @property
    def needed(self) -> tuple[Column, ...]:
        return (*self.key_columns, *self.fields)

    @property
    def written(self) -> tuple[Column, ...]:
        # A deletion has a key, an order where there is one, and no other values, whatever their declaration says.
        return (*self.key_columns, *(replace(c, nullable=True) for c in self.fields), DELETED, *POSITION)

    @property
    def state(self) -> tuple[Column, ...]:
        return (*self.key_columns, *self.fields, *(c for c in POSITION if c.name != "_n"))

    @property
    def meaning(self) -> dict[str, object]:
        return {**super().meaning, "order": self.order}

    def index(self, table: Table) -> None:
        if not self.order:
            super().index(table)
            return
        order = table.c[self.order]
        # Read backwards it has the last one first.
        self._index_keys(table, "last", order.nulls_first(), table.c._txid)
        sa.Index(f"{table.name}_txid", table.c._txid)
        # Of deletions, against which each record of a lesser order is held.
        self._index_keys(table, "gone", order, where=table.c._deleted)

    @property
    def described(self) -> str:
        order = f"the greatest `{self.order}`" if self.order else "the latest record"
        return f"the last row of each `{self.key}` ({order})" + (self.columns and f": `{self.columns}`")

    def combine(self, rows: pa.Table) -> pa.Table:
        """The last row of each key; without an order column of each key and partition."""
        return self._last_rows(rows, ())

    def _last_rows(self, rows: pa.Table, masks: Sequence[Any], *, by_offset: bool = False) -> pa.Table:
        """Like `combine`, but keep rows apart that differ in one of the masks. `by_offset` ignores the order."""
        from ratchet.sinks import combine

        order = [self.order] if self.order and not by_offset else []
        groups = [*self.key_names] if order else [*self.key_names, "_partition"]
        for number, mask in enumerate(masks):
            groups.append(f"_mask {number}")
            rows = rows.append_column(groups[-1], [mask])
        required = [c.name for c in self.fields if not c.nullable]
        by = [*order, "_offset", "_partition", "_n"]
        return combine.last(rows, self.name, self.written, groups, by, required, self.order)

    def fault(self, conn: Connection, rows: Rows, ranges: Iterable[OffsetRange]) -> str | None:
        return delta.position_fault(conn, self, rows, ranges, [c.name for c in POSITION])

    def reduced(self, deltas: FromClause, names: Sequence[str]) -> sa.Select:
        """The greatest order, then the latest transaction, then the latest record."""
        keys = [deltas.c[n] for n in self.key_names]
        picked = [deltas.c[name] for name in (*names, TXID.name)]
        return distinct_on(select(*picked), *keys).order_by(*keys, *self._last_first(deltas, deltas.c._txid))

    def precedence(self, rows: FromClause) -> Sequence[sa.ColumnElement[Any]]:
        """Return the sort order that puts a key's winning row first."""
        return self._last_first(rows, rows.c._txid)

    def _last_first(self, deltas: FromClause, txid: sa.ColumnElement[int]) -> list[sa.UnaryExpression]:
        by = [deltas.c[self.order].desc().nulls_last()] if self.order else []
        return [*by, txid.desc(), *(deltas.c[name].desc() for name in ("_offset", "_partition", "_n"))]

    def _last(self, *are: sa.ColumnElement[bool]) -> LateralFromClause:
        """The last one of those rows of deltas that are so; an index has it, however many there are."""
        txid = self.delta.c._txid if self.order else txid_of_key(self.delta)
        return select(self.delta).where(*are).order_by(*self._last_first(self.delta, txid)).limit(1).lateral()

    def _fold_up_to(
        self, conn: Connection, of: Delta, folded: Table, wanted: Table, same_key: sa.ColumnElement[bool], head: int
    ) -> None:
        """Fold these keys from the last row of each, which stands for all."""
        last = self._last(same_key, txid_of_key(self.delta) <= head)
        self._add_winners(conn, folded, wanted, last)

    def living(self, reduced: FromClause) -> sa.Select:
        return super().living(reduced).where(~reduced.c._deleted)

    def kept_in_base(self, reduced: FromClause) -> sa.Select:
        """By an order column a deletion has to be remembered: a record of a lesser order may still come."""
        kept = super().kept_in_base(reduced)
        return kept if self.order else kept.where(~reduced.c._deleted)

    def blank(self, conn: Connection, *conditions: sa.ColumnElement[bool]) -> Sequence[int]:
        """Replace rows of the deltas with deletions that have only a key and an order, and return the txid of each."""
        deltas = self.delta
        names = [*self.deletes_by, *(c.name for c in self.stored if c.name.startswith("_") and c != DELETED)]
        # The pipeline role cannot update a delta table.
        old = deltas.delete().where(*conditions).returning(*deltas.c[*names]).cte("blanked")
        markers = deltas.insert().from_select([*names, DELETED.name], select(old, sa.true()))
        return conn.scalars(markers.returning(deltas.c._txid)).all()

    def _changes(self, conn: Connection, merged: CTE, of: Delta) -> list[CTE]:
        into, deleted_keys = self.target, self._mine(of, self.delta.c._deleted)

        def is_deleted(rows: FromClause) -> sa.ColumnElement[bool]:
            goes = [_is_later(rows.c[self.order], merged.c[self.order])] if self.order else []
            return and_(merged.c._deleted, *goes)

        # Step 1: deletions.
        search = KeySearch.indexed(conn, into, self.key_names, deleted_keys)
        search.lock(conn, deleted_keys)
        deletions = [
            deletion.returning(into.c._txid).cte(f"deleted_{n}")
            for n, deletion in enumerate(search.deletions(merged, is_deleted))
        ]
        # Step 2: the rows that live.
        return [*deletions, *super()._changes(conn, merged, of)]

    def _update(self, new: sa.ColumnCollection, of: Delta) -> Update:
        into = self.target
        follows = or_(into.c._partition == new._partition, into.c._txid < of.since)
        wins = _is_later(into.c[self.order], new[self.order]) if self.order else follows
        return Update({c.name: new[c.name] for c in into.columns if c.name not in self.key_names}, wins)

    def _first_rows(self, conn: Connection, merged: FromClause, of: Delta) -> sa.Select:
        living = self._loaded(merged, of)
        # Where nothing was ever deleted, no row has to be held against that.
        if self.order and self._has_deleted(conn, of.txid):
            living = self._not_deleted_later(living, merged, self.order, of.txid)
        return living

    def _has_deleted(self, conn: Connection, txid: int) -> bool:
        """Whether an earlier transaction has deleted anything."""
        deltas = self.delta.c
        # In the order of the index of deletions: PostgreSQL would else look for one through the whole table.
        any_one = select(deltas._txid).where(deltas._deleted, deltas._txid < txid)
        any_one = any_one.order_by(*(deltas[k] for k in self.key_names)).limit(1)
        with in_index_order(conn):
            return conn.execute(any_one).first() is not None

    def _not_deleted_later(self, living: sa.Select, merged: FromClause, order: str, txid: int) -> sa.Select:
        """Those of these rows whose key no earlier transaction has deleted with a greater order; null is least."""
        deltas, joined = self.delta.c, merged
        for same_key in same_keys(self.delta, merged, self.key_names):
            over_null = and_(merged.c[order].is_(None), deltas[order].is_not(None))
            # One after the other, as no index serves both at once.
            for is_greater in (deltas[order] > merged.c[order], over_null):
                gone = select(deltas._txid).where(same_key, is_greater, deltas._deleted, deltas._txid < txid)
                # In the order of the index of deletions: PostgreSQL would else look through the whole table for any.
                gone = gone.order_by(deltas[order].desc()).limit(1).lateral()
                joined = joined.outerjoin(gone, sa.true())
                living = living.where(gone.c._txid.is_(None))
        return living.select_from(joined)

    def replace(self, conn: Connection, of: Delta, head: int) -> Touched:
        if self.order is not None:
            return super().replace(conn, of, head)
        # Only these rows can bring a key into two partitions. The others were checked when they were committed.
        moved = self._changed_positions(conn, of)
        left = super().replace(conn, of, head)
        added = select(moved).where(moved.c._is_new).subquery("added")
        if of.followers and conn.scalar(select(sa.exists(moved))):
            # A removed deletion may have separated an earlier row from one that a follower leaves as it is.
            added = self._mine(of)
        self._check_earlier(conn, of, left.search, added)
        return _Moved(**vars(left), positions=moved)

    def refold(self, conn: Connection, of: Delta, left: Touched | Taken | None, head: int) -> Applied:
        if isinstance(left, _Moved):
            self._check_later(conn, of, left.search, left.positions, head)
            left.positions.drop(conn)
        return super().refold(conn, of, left, head)

    def _changed_positions(self, conn: Connection, of: Delta) -> Table:
        make_room(conn)
        names = [*self.key_names, *(column.name for column in (*POSITION, DELETED))]
        versions = [delta.select_rows(of.rows, self, *names).add_columns(sa.true().label("_is_new"))]
        if of.followers:
            versions.append(select(*of.followers.staged.c[*names], sa.true()))
        if of.release is None:
            versions.append(select(*self.delta.c[*names], sa.false()).where(*self._is_replaced(of)))
        rows = sa.union_all(*versions).subquery("versions")
        is_new = func.bool_or(rows.c._is_new, type_=sa.Boolean)
        changed = select(*rows.c[*self.key_names], rows.c._partition, is_new.label("_is_new"))
        changed = changed.group_by(*rows.c[*names]).having(is_new == func.bool_and(rows.c._is_new))
        moved = temporary(conn, self._named("moved"), changed.selected_columns)
        conn.execute(sa.insert(moved).from_select(moved.c.keys(), changed.order_by(*rows.c[*self.key_names])))
        return moved

    def _check_delta(self, conn: Connection, of: Delta) -> None:
        """Without an order column only Kafka's order within a partition says which row is the last."""
        if self.order is not None:
            return
        mine = self._mine(of)
        keys = [mine.c[k] for k in self.key_names]
        two = select(*keys).group_by(*keys).having(func.min(mine.c._partition) != func.max(mine.c._partition))
        clash = conn.execute(two.limit(1)).one_or_none()
        if clash is not None:
            self._refuse(conn, of, tuple(clash))

    def _check_state(self, conn: Connection, of: Delta) -> None:
        if self.order is None:
            self._check_deletions(conn, of)

    @property
    def _counts_living(self) -> bool:
        return self.order is None

    def _mine(self, of: Delta, *conditions: sa.ColumnElement[bool]) -> CTE:
        """A transaction's rows: for the first row of a result PostgreSQL would else go through all keys there are."""
        rows = select(*self.delta.c[*self.key_names], self.delta.c._partition)
        return rows.where(delta.has_txid(self.delta, of), *conditions).cte("mine").prefix_with("MATERIALIZED")

    def _check_folded(self, conn: Connection, of: Delta, living: int, changed: int) -> None:
        if self.order is None and living != changed:
            search = DeltaSearch.indexed(conn, self.delta, self.key_names)
            self._check_earlier(conn, of, search, self._mine(of))
            raise StageMismatch(
                f"{of.pipeline}: transaction {of.txid}, {self.name}: the merge wrote {changed:,} of "
                f"{counted(living, 'row')}, so the table does not match its deltas. "
                f"Run `ratchet verify {of.pipeline}` for details."
            )

    def _check_deletions(self, conn: Connection, of: Delta) -> None:
        """A deletion of a row that came from another partition; other rows are counted as they are folded."""
        mine, into = self._mine(of, self.delta.c._deleted), self.target
        others = KeySearch.indexed(conn, into, self.key_names, mine).rows(
            mine, lambda rows: and_(mine.c._partition != rows.c._partition, opaque(rows.c._txid) >= of.since)
        )
        clash = conn.execute(select(*others.c[*self.key_names]).limit(1)).one_or_none()
        if clash is not None:
            self._refuse(conn, of, tuple(clash))

    def _check_earlier(self, conn: Connection, of: Delta, search: DeltaSearch, mine: FromClause) -> None:
        """A key whose last row of an earlier transaction came from another partition, and was no deletion."""
        keys = self.key_names
        for same_key in search.matches(mine):
            last = self._last(same_key, txid_of_key(self.delta).between(of.since, of.txid - 1))
            is_other = and_(~last.c._deleted, last.c._partition != mine.c._partition)
            found = select(*(mine.c[k] for k in keys)).join_from(mine, last, is_other)
            with in_index_order(conn):
                clash = conn.execute(found.limit(1)).one_or_none()
            if clash is not None:
                self._refuse(conn, of, tuple(clash))

    def _check_later(self, conn: Connection, of: Delta, search: DeltaSearch, wanted: FromClause, head: int) -> None:
        """A key whose last row up to a revision lives, and whose next one came from another partition.

        The last row may be of before: what the revision has no more may be the deletion that kept them apart.
        """
        deltas, txid = self.delta, txid_of_key(self.delta)
        last = head if of.until is None else min(head, of.until - 1)
        for same_key in search.matches(wanted):
            before = self._last(same_key, txid.between(of.since, of.last_txid))
            following = select(deltas).where(same_key, txid.between(of.last_txid + 1, last))
            following = following.order_by(txid).limit(1).lateral()
            is_other = and_(~before.c._deleted, before.c._partition != following.c._partition)
            joined = wanted.join(before, sa.true()).join(following, is_other)
            found = select(*(wanted.c[k] for k in self.key_names)).select_from(joined)
            with in_index_order(conn):
                clash = conn.execute(found.limit(1)).one_or_none()
            if clash is not None:
                self._refuse(conn, of, tuple(clash), last)

    def _refuse(self, conn: Connection, of: Delta, key: tuple[object, ...], until: int | None = None) -> NoReturn:
        """Refused, with the positions of a key that is in two partitions."""
        deltas = self.delta
        is_key = [deltas.c[name].is_not_distinct_from(value) for name, value in zip(self.key_names, key, strict=True)]
        latest = (
            select(deltas.c._partition, deltas.c._offset)
            .where(deltas.c._txid.between(of.since, until or of.last_txid), *is_key)
            .order_by(deltas.c._partition, deltas.c._txid.desc(), deltas.c._offset.desc())
            .limit(2)
        )
        (p, o), (p2, o2) = conn.execute(distinct_on(latest, deltas.c._partition)).all()
        shown = "a key" if of.private else f"key {', '.join(map(str, key))}"
        advice = (
            f"If the producers changed their partitioning, run `ratchet repartitioned {of.pipeline} --at TIME --reason "
            "…` with the time of the change. Otherwise give the sink an order column, or produce every key to one "
            "partition."
        )
        if of.replaces:
            advice = (
                "`ratchet repartitioned` does not apply to committed transactions. Change the transform so that a key "
                "is deleted before it appears in another partition, or replay into a new Upsert with an order column."
            )
        raise Refused(
            f"{self.name}: {shown} is in partition {p} at offset {o} and in partition {p2} at "
            f"offset {o2}, so its latest row cannot be determined. {advice}"
        )


def _is_later(old: sa.ColumnElement, new: sa.ColumnElement) -> sa.ColumnElement:
    """Whether the new row wins: a greater order, or the same in a later transaction; null is least."""
    return or_(old.is_(None), case((new.is_(None), False), else_=new >= old))
