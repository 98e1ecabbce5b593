"""Sinks with one row a key: a table of deltas beside the state, and the state folded from them."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext, suppress
from functools import cache, partial
from itertools import groupby
from typing import Any, ClassVar, Self

import sqlalchemy as sa
from pydantic import model_validator
from sqlalchemy import (
    CTE,
    Connection,
    FromClause,
    MetaData,
    Select,
    Table,
    and_,
    delete,
    func,
    insert,
    select,
)
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.dialects.postgresql import insert as upsert
from sqlalchemy.exc import IntegrityError

from ratchet.errors import StageMismatch
from ratchet.ledger.faults import Faults
from ratchet.ledger.work import counted
from ratchet.sinks import bulk_merge, declared_indexes, delta, erasures
from ratchet.sinks.checksum import MODULUS, row_hash
from ratchet.sinks.delta_search import DeltaSearch
from ratchet.sinks.encoding import fingerprints
from ratchet.sinks.key_search import KeySearch, addressed, in_deltas, is_among, without_index
from ratchet.sinks.keys import count_rows, has_null, key_hash, same_keys, temporary, txid_of_key
from ratchet.sinks.planning import disabled_plans, in_index_order, make_room
from ratchet.sinks.port import KEPT, Applied, Check, Delta, Sink, Stretch, Taken, Touched, Voted
from ratchet.sinks.revisions import changed_keys, exchanged
from ratchet.sinks.row_counts import WRITTEN
from ratchet.sinks.schema.names import index_name
from ratchet.sinks.storage import with_storage_parameters
from ratchet.sinks.types import DELETED, TXID, as_hashed, sql_column, sql_name
from ratchet.spec.columns import Column
from ratchet.spec.destination import DeclaredDestination, To, listed, misfit_of_keys

Conditions = Callable[[FromClause], Iterable[sa.ColumnElement[bool]]]
_TOLD_EVERY = 10_000
_AT_ONCE = 500
"""The deltas of so many transactions are looked at by one query."""


class Keyed(Sink, frozen=True):
    """A sink whose state has one row for each key, folded from what each transaction contributed to it.

    A transaction may have several rows of one key, of several writers or of one; the fold makes one of them first.
    """

    fillfactor: ClassVar[int] = 80
    """The percentage of each page that inserts fill. An update that fits in the rest needs no new index entry."""
    to: To = ()
    """Where the rows of its keys go besides, commit by commit: a `Table` in another database, a `KafkaTopic`, a
    `DeltaLake`, an `Iceberg`, or a list of such. The key must be `not null`."""
    indexes: tuple[str, ...] = ()
    """Further [indexes](../guides/querying.md#indexes) of the table, each a list of its columns, as `"city, at desc"`
    or `"_txid"`."""

    @model_validator(mode="after")
    def _indexes_fit(self) -> Self:
        if self.indexes:
            declared_indexes.check(self.indexes, [column.name for column in (*self.state, TXID)])
        return self

    @property
    def renamed_indexes(self) -> dict[str, str]:
        old_columns = dict(pair for new, old in self.renamed for pair in self.stored_as(new, old).items())
        return declared_indexes.old_names(self.target, self.indexes, old_columns)

    @model_validator(mode="after")
    def _can_be_sent(self) -> Self:
        misfit = misfit_of_keys(self.key_columns) if self.to else None
        for destination in self.destinations:
            misfit = misfit or destination.misfit(self.declared, self.key_columns)
        if misfit:
            raise ValueError(f"to: {misfit}")
        return self

    @property
    def destinations(self) -> tuple[DeclaredDestination, ...]:
        return listed(self.to)

    @property
    @abstractmethod
    def key_columns(self) -> tuple[Column, ...]:
        """The columns that make a row of the state one of its kind."""

    @property
    @abstractmethod
    def state(self) -> tuple[Column, ...]:
        """The columns of the state, without the txid."""

    @abstractmethod
    def reduced(self, deltas: FromClause, names: Sequence[str]) -> sa.Select:
        """One row a key, with the columns of these names and `_txid`, that stands for all these rows of deltas."""

    def _update(self, new: sa.ColumnCollection, of: Delta) -> bulk_merge.Update | None:
        """Describe how a row with the columns `new` changes the state's row of its key.

        A sink that returns None overrides `_changes` instead, and is never merged in bulk.
        """
        return None

    def _changes(self, conn: Connection, merged: CTE, of: Delta) -> list[CTE]:
        """The statements that fold a transaction's delta, one row a key, into the state; the last inserts."""
        into, keys = self.target, self.key_names
        folding = upsert(into).from_select(into.columns.keys(), self._first_rows(conn, merged, of))
        update = self._update(folding.excluded, of)
        assert update is not None, "a sink overrides _update or _changes"
        if update.values:
            folding = folding.on_conflict_do_update(index_elements=keys, set_=update.values, where=update.where)
        else:
            folding = folding.on_conflict_do_nothing(index_elements=keys)
        return [folding.returning(into.c._txid).cte("folded")]

    def _first_rows(self, conn: Connection, merged: FromClause, of: Delta) -> sa.Select:
        """Select the rows that `_changes` inserts if the state has none of these keys."""
        return self._loaded(merged, of)

    def _loaded(self, merged: FromClause, of: Delta) -> sa.Select:
        """Select the `living` rows of a load's delta."""
        return self.living(merged)

    def _also_touched(self, of: Delta) -> list[sa.Select]:
        """Select the keys that a revision changes although neither of its deltas has them."""
        return []

    def state_of(self, conn: Connection, versions: FromClause) -> sa.Select:
        """Select the state of some keys, given all their rows of deltas."""
        return self.living(self.reduced(versions, self._names).subquery())

    def living(self, reduced: FromClause) -> sa.Select:
        """The rows of the state, with the columns of the target, that come from these, which are one a key."""
        return select(*(reduced.c[c.name] for c in self.target.columns))

    def kept_in_base(self, reduced: FromClause) -> sa.Select:
        """Those of these rows, which are one a key, that a base has to keep."""
        return select(*reduced.c)

    def _check_delta(self, conn: Connection, of: Delta) -> None:
        """Refused where a delta, which stands in its table, breaks a rule of the sink."""

    def _check_state(self, conn: Connection, of: Delta) -> None:
        """Raise Refused if a load's delta conflicts with the state before its merge."""

    @property
    def _counts_living(self) -> bool:
        """Whether `_check_folded` needs the number of living keys, which costs a sort."""
        return False

    def _check_folded(self, conn: Connection, of: Delta, living: int, changed: int) -> None:
        """Refused where so few rows were changed in the state, of so many that live, that a rule was broken."""

    def index(self, table: Table) -> None:
        """Give the delta table its indexes; none is unique, as two attempts of one task write the same rows."""
        # For the fold of one key over all txids.
        self._index_keys(table, "keys", txid_of_key(table))
        sa.Index(f"{table.name}_txid", table.c._txid)

    def _index_keys(
        self, table: Table, ending: str, *then: sa.ColumnElement, where: sa.ColumnElement[bool] | None = None
    ) -> None:
        """An index by key and then by these columns; keys that have a null are found in another one, by their hash."""
        keys = self.key_names
        sa.Index(f"{table.name}_{ending}", *(table.c[k] for k in keys), *then, postgresql_where=where)
        if any(table.c[k].nullable for k in keys):
            name, some_null = index_name(table.name, f"{ending}_null"), has_null(table, keys)
            some_null = some_null if where is None else and_(some_null, where)
            sa.Index(name, key_hash(table, keys), *then, postgresql_where=some_null)

    @property
    def sent(self) -> tuple[Column, ...]:
        return (*(c for c in self.state if c.name.startswith("_")), TXID)

    @property
    def meaning(self) -> dict[str, object]:
        return {**super().meaning, "key": list(map(str, self.key_columns)), "columns": [c.name for c in self.declared]}

    @property
    def target(self) -> Table:
        """The table that readers see; every row carries the txid that last touched it."""
        return _target(self)

    @property
    def delta(self) -> Table:
        """What each transaction contributed to each key, also what is above the head."""
        return _delta(self)

    @property
    def tables(self) -> tuple[Table, ...]:
        return (self.target, self.delta)

    @property
    def unique(self) -> tuple[tuple[str, ...], ...]:
        return (tuple(self.key_names), ())

    @property
    def is_compacted(self) -> bool:
        return True

    @property
    def _names(self) -> list[str]:
        return [c.name for c in self.written]

    def fold(self, conn: Connection, of: Delta) -> Applied:
        make_room(conn)
        self._check_state(conn, of)
        if of.rows.count >= bulk_merge.MIN_ROWS and bulk_merge.is_supported(conn, self.target, self.delta):
            # Another session can insert a key meanwhile. Any other violation recurs in the statement below.
            with suppress(IntegrityError), conn.begin_nested():
                if applied := self._fold_in_bulk(conn, of):
                    return applied
        self._check_delta(conn, of)
        mine = select(self.delta).where(self.delta.c._txid == of.txid)
        merged = self.reduced(mine.subquery("mine"), self._names).cte("merged").prefix_with("MATERIALIZED")
        changes = self._changes(conn, merged, of)
        asked = select(
            fingerprints.fingerprint(mine.subquery() if self.has_positions else merged, self.written),
            select(func.count()).select_from(mine.subquery()).scalar_subquery(),
            select(func.count()).select_from(self._loaded(merged, of).subquery()).scalar_subquery(),
            select(func.count()).select_from(changes[-1]).scalar_subquery(),
        ).add_cte(*changes)
        fingerprint, found, living, changed = conn.execute(asked).one()
        delta.check_count(of, self, found)
        self._check_folded(conn, of, living, changed)
        return self._noted(of, fingerprint) | {WRITTEN: changed}

    def _fold_in_bulk(self, conn: Connection, of: Delta) -> Applied | None:
        """Merge a large delta in one pass, while a second connection computes its fingerprint and counts."""
        # Reading a spec must not load the database driver.
        from ratchet.ledger.database.background import BackgroundRead

        mine = self.rows_of(of.pipeline, of.txid).subquery("mine")
        merged = self.reduced(mine, self._names).subquery("merged")
        count = select(func.count()).select_from(mine)
        is_deleted, has_null_key = merged.c.get(DELETED.name, sa.false()), has_null(merged, self.key_names)
        rows = self._first_rows(conn, merged, of).where(~has_null_key).subquery("new rows")
        update = self._update(rows.c, of)
        if update is None:
            return None
        # MERGE cannot match null keys, and its row count would not separate deletions from writes.
        is_remaining = is_deleted | has_null_key
        summarize = partial(self._summarize, of=of)
        background = BackgroundRead(conn, summarize)
        changed = bulk_merge.write(conn, self.target, self.key_names, rows, update, of.rows.count)
        summary = background.result() or summarize(conn)
        delta.check_count(of, self, summary.found)
        if summary.remaining:
            remaining = select(merged).where(is_remaining).cte("remaining").prefix_with("MATERIALIZED")
            changes = self._changes(conn, remaining, of)
            changed += conn.execute(select(func.count()).select_from(changes[-1]).add_cte(*changes)).scalar_one()
        if changed != of.rows.count:
            # The summary had its own snapshot, so it does not prove that the merge saw every row.
            delta.check_count(of, self, conn.execute(count).scalar_one())
        self._check_folded(conn, of, summary.living, changed)
        return self._noted(of, summary.fingerprint) | {WRITTEN: changed}

    def _summarize(self, conn: Connection, of: Delta) -> sa.Row:
        """Check a large delta, and return its fingerprint and counts. `remaining` may be too high."""
        make_room(conn)
        self._check_delta(conn, of)
        mine = self.rows_of(of.pipeline, of.txid).subquery("mine")
        merged = self.reduced(mine, self._names).subquery("merged")
        rows = mine if self.has_positions else merged
        count = func.count() if self.has_positions else select(func.count()).select_from(mine).scalar_subquery()
        living = select(func.count()).select_from(self._loaded(merged, of).subquery()).scalar_subquery()
        is_remaining = rows.c.get(DELETED.name, sa.false()) | has_null(rows, self.key_names)
        totals = select(
            fingerprints.hash_sum(rows, self.written).label("fingerprint"),
            count.label("found"),
            (living if self._counts_living else sa.literal(0)).label("living"),
            func.count().filter(is_remaining).label("remaining"),
        )
        return conn.execute(totals).one()

    def replace(self, conn: Connection, of: Delta, head: int) -> Touched:
        make_room(conn)
        search = DeltaSearch.indexed(conn, self.delta, self.key_names)
        touched = temporary(conn, self._named("touched"), [self.target.c[k] for k in self.key_names])
        into, columns = self.delta, [c.name for c in self.stored]
        versions = [delta.select_rows(of.rows, self, *self.key_names), *self._also_touched(of)]
        if of.followers:
            versions.append(select(*of.followers.staged.c[*self.key_names]))
        is_checked = False
        if of.replaced is not None and of.committed is not None and self.has_positions:
            self._check_before(conn, of, of.committed)
            is_checked = True
        if of.release is None:
            older = select(*into.c[*self.key_names]).where(*self._is_replaced(of))
            if of.awaited_as is not None:
                exchanged.note(conn, of.pipeline, self.table, (None, of.awaited_as), older.add_columns(into.c._txid))
            versions.append(older)
        elif of.release.before is not None:
            self._check_before(conn, of, of.release.before)
        # In key order, later statements visit each index page once.
        keys = sa.union_all(*versions).subquery("versions")
        with disabled_plans(conn, "hashagg"):
            conn.execute(insert(touched).from_select(self.key_names, select(keys).distinct().order_by(*keys.c)))
        count_rows(conn, touched)
        fingerprint = self._start_fingerprint(conn, of)
        previous = None
        replaced = [*filter(None, [of.committed]), *(of.followers.committed if of.followers else ())]
        if of.has_totals and (is_checked or not self._delta_faults(conn, of.pipeline, *replaced)):
            previous = self._folded(conn, of, "previous", search, touched, head)
        if of.release is None:
            conn.execute(delete(into).where(*self._is_replaced(of)))
        by_writer = select(into.c._writer, func.count()).where(into.c._txid == of.txid).group_by(into.c._writer)
        kept = {writer: rows for writer, rows in conn.execute(by_writer)} if self._is_in_place(of) else {}
        copying = insert(into).from_select(columns, delta.select_rows(of.rows, self, *columns))
        delta.check_count(of, self, conn.execute(copying.execution_options(preserve_rowcount=True)).rowcount)
        if of.followers:
            copying = insert(into).from_select(of.followers.staged.c.keys(), select(of.followers.staged))
            delta.check_followers(of, self, conn.execute(copying.execution_options(preserve_rowcount=True)).rowcount)
        self._check_delta(conn, of)
        folded = self._folded(conn, of, "folded", search, touched, head)
        if of.measurement:
            of.measurement.predict(conn, touched, folded, self.living(folded))
        return Touched(touched, folded, head, search, previous, fingerprint(), kept)

    def note_followers(self, conn: Connection, of: Delta) -> dict[int, Applied]:
        """Return the results of a batch's followers by txid, after `replace`."""
        found = self._fingerprints(conn, range(of.txid + 1, of.last_txid + 1), self.written, fingerprints.VERSION)
        return {txid: self._noted(of.of_follower(txid), fingerprint) for txid, fingerprint in found.items()}

    def _is_in_place(self, of: Delta) -> bool:
        return of.replaced is not None and self.revises_in_place

    def _is_replaced(self, of: Delta) -> list[sa.ColumnElement[bool]]:
        """Return the conditions for the rows of the delta table that a replay or an erasure removes."""
        selected = [delta.is_among(of.replaced)] if of.replaced is not None and self.revises_in_place else []
        return [delta.has_txid(self.delta, of), *selected]

    def _start_fingerprint(self, conn: Connection, of: Delta) -> Callable[[], int | None]:
        """Hash a large replay's staged rows on a second connection. The returned function waits for the result."""
        from ratchet.ledger.database.background import BackgroundRead

        is_large = of.release is None and not self._is_in_place(of) and of.rows.count >= bulk_merge.MIN_ROWS
        if not is_large or not bulk_merge.is_supported(conn, self.delta, delta.table(of.rows.relation, self)):
            return lambda: None
        staged = delta.select_rows(of.rows, self, *self._names, TXID.name).subquery("staged")
        query = select(self._hash_sum(staged, self.written))

        def read(reader: Connection) -> int:
            make_room(reader)
            # Parallel workers would compete with the commit.
            reader.exec_driver_sql("set local max_parallel_workers_per_gather = 0")
            return reader.execute(query).scalar_one()

        return BackgroundRead(conn, read).result

    def _folded(self, conn: Connection, of: Delta, name: str, search: DeltaSearch, keys: Table, head: int) -> Table:
        folded = temporary(conn, self._named(name), [self.delta.c[n] for n in (*self._names, TXID.name)])
        matches = search.needed_matches(conn, keys)
        is_large = self.has_positions and of.rows.count >= bulk_merge.MIN_ROWS
        if is_large and bulk_merge.is_worth_scanning(conn, self.delta, of.rows.count):
            seen = select(self.delta).where(self.delta.c._txid <= head).subquery("seen")
            winners = self.reduced(seen, self._names).subquery("winners")
            rows = select(winners).join(keys, same_keys(winners, keys, self.key_names)[0])
            with disabled_plans(conn, "nestloop", "hashjoin", "indexscan"):
                conn.execute(insert(folded).from_select(winners.c.keys(), rows))
            # Keys with a null are still searched for.
            matches = matches[1:]
        for same_key in matches:
            self._fold_up_to(conn, of, folded, keys, same_key, head)
        return folded

    def _committed_since(self, left: Touched, head: int) -> list[sa.Select]:
        """Select the deltas of the touched keys that were committed after `replace` had folded them."""
        if head <= left.head:
            return []
        deltas, wanted = self.delta, left.keys
        since = select(deltas).where(deltas.c._txid > left.head, deltas.c._txid <= head)
        since = since.cte("since").prefix_with("MATERIALIZED")
        return [without_index(since, wanted)]

    def save_if_intact(self, conn: Connection, which: Conditions, head: int) -> Table | None:
        """Copy some keys' rows to a temporary table. Return None if they were modified outside ratchet."""
        stored = select(self.target).where(*which(self.target))
        versions = select(self.delta).where(*which(self.delta), self.delta.c._txid <= head)
        expected = self.living(self.reduced(versions.subquery(), self._names).subquery())
        if conn.execute(sa.union_all(stored.except_(expected), expected.except_(stored))).first():
            return None
        rows = temporary(conn, self._named("intact"), stored.selected_columns)
        conn.execute(insert(rows).from_select(rows.c.keys(), stored))
        return rows

    def is_damaged(self, conn: Connection, left: Touched, head: int) -> bool:
        """Whether the rows that `refold` is about to replace were modified outside ratchet.

        Call it once, under the commit lock, and only for a sink that has totals.
        """
        if left.previous is None:
            return True
        for rows in self._committed_since(left, head):
            self._add(conn, left.previous, rows)
        state, wanted = self.target, left.keys
        expected = self.living(self.reduced(left.previous, self._names).subquery("reduced"))
        stored = select(KeySearch.indexed(conn, state, self.key_names, wanted).rows(wanted))
        both = sa.union_all(expected, stored).subquery("versions")
        unpaired = select(both).group_by(*both.c).having(func.count() == 1).subquery("unpaired")
        return conn.execute(select(func.count()).select_from(unpaired)).scalar_one() > 0

    def refold(self, conn: Connection, of: Delta, left: Touched | Taken | None, head: int) -> Applied:
        """Add to the touched keys what was committed since they were folded; what comes out replaces the state."""
        assert isinstance(left, Touched), "replace has made it"
        wanted = left.keys
        folded = left.folded
        if sum(self._add(conn, folded, rows) for rows in self._committed_since(left, head)):
            folded = temporary(conn, self._named("anew"), folded.columns)
            self._add(conn, folded, select(left.folded))
            left.folded.drop(conn)
            if of.measurement:
                of.measurement.predict(conn, wanted, folded, self.living(folded))
        logged: Applied = {}
        if rows := sum(left.kept.values()):
            logged = {"rows": of.rows.count + rows, KEPT: {"rows": rows, "writers": sorted(left.kept)}}
        before = None if of.awaited_as is None else changed_keys.RowSnapshot(conn, self.target, wanted)
        with of.measurement.observing(conn, wanted) if of.measurement else nullcontext():
            self._put(conn, wanted, folded)
        if before and of.awaited_as is not None:
            logged[changed_keys.COUNT] = before.log_changes(of.pipeline, self.table, (of.txid, of.awaited_as))
        left.keys.drop(conn)
        return {**self._noted(of, left.fingerprint or self.fingerprint(conn, of.txid, self.written)), **logged}

    def fingerprint(self, conn: Connection, txid: int, columns: Sequence[Column]) -> int:
        """The sum of PostgreSQL's hash of each row of a delta, by the columns that it was written with."""
        return conn.execute(select(self._fingerprint_of(sa.literal(txid, sa.BigInteger), columns))).scalar_one()

    def _fingerprint_of(
        self,
        txid: sa.ColumnElement[int],
        columns: Sequence[Column],
        version: int = fingerprints.VERSION,
        which: Conditions = lambda _: (),
    ) -> sa.ScalarSelect:
        # Also those that the spec has no more: migrate drops none.
        known = {c.name: c for c in (*columns, *self.stored)}
        deltas = sa.table(self.delta.name, *map(sql_name, known.values()), schema=self.delta.schema)
        mine = select(deltas).where(deltas.c._txid == txid, *which(deltas)).correlate_except(deltas).subquery("mine")
        return self._hash_sum(mine, columns, version)

    def _hash_sum(
        self, rows: FromClause, columns: Sequence[Column], version: int = fingerprints.VERSION
    ) -> sa.ScalarSelect:
        if version < 3 or not self.has_positions:
            rows = self.reduced(rows, [c.name for c in columns]).subquery("merged")
        return fingerprints.fingerprint(rows, columns, version)

    @property
    def identity(self) -> tuple[str, ...]:
        return tuple(self.key_names)

    def rows_of(self, pipeline: str, txid: int) -> sa.Select:
        return select(self.delta).where(self.delta.c._txid == txid)

    def one_each(self, rows: FromClause) -> sa.Select[*tuple[Any, ...]]:
        reduced = self.reduced(rows, self._names).subquery("reduced")
        return select(*(reduced.c[name] for name in self._names))

    def txids(self, pipeline: str, since: int, head: int) -> Select[tuple[int]]:
        seen = select(self.target.c._txid).distinct()
        return seen.where(self.target.c._txid >= since) if since > 1 else seen

    def verify(self, conn: Connection, of: Stretch, voted: Iterable[Voted]) -> Check:
        faults = Faults()
        held: list[Voted] = []
        outdated: list[int] = []
        for one in voted:
            if not one.txid % _TOLD_EVERY:
                of.say(f"{of.pipeline}: {self.name}, transaction {one.txid:,}")
            # Of when the sink was of another kind, whose tables had no row when they were made anew, there is none.
            if one.txid <= of.compacted or "fingerprint" not in (one.applied or {}):
                continue
            if one.rows and fingerprints.version_of(one) == 1:
                outdated.append(one.txid)
            if held and (len(held) == _AT_ONCE or self._hashed_with(held[0]) != self._hashed_with(one)):
                self._check_deltas(conn, of.pipeline, held, faults)
                held = []
            held.append(one)
        self._check_deltas(conn, of.pipeline, held, faults)
        rows = select(func.count()).select_from(self.delta).where(self.delta.c._txid.between(of.first, of.last))
        unchecked: list[str] = []
        if of.compacted >= of.first:
            unchecked.append(
                f"{self.name}: the fingerprints of transactions up to {of.compacted}, whose deltas were compacted"
            )
        if outdated:
            unchecked.append(
                f"{self.name}: signs of decimals and values exchanged between keys in "
                f"{counted(len(outdated), 'delta')} up to transaction {outdated[-1]}, which version 1 fingerprints "
                "miss (--recompute checks them, and a replay updates them)"
            )
        return Check(f"{self.name}: deltas", conn.execute(rows).scalar_one(), tuple(faults.lines), tuple(unchecked))

    def verify_state(self, conn: Connection, since: int, head: int) -> Check:
        unlike = self.unlike(conn, head, since)
        rows = counted(unlike, "row of the table differs", "rows of the table differ")
        faults = (f"{rows} from the merged deltas",) if unlike else ()
        return Check(f"{self.name}: state", 1, faults)

    def contents(self, conn: Connection, of: Voted) -> tuple[int, int]:
        mine = select(self.delta).where(self.delta.c._txid == of.txid).subquery("mine")
        merged = self.reduced(mine, self._names).subquery("merged")
        query = select(*(as_hashed(column, merged.c[column.name]) for column in self.written))
        rows, checksum = 0, 0
        for cells in conn.execute(query, execution_options={"yield_per": 5_000}):
            rows, checksum = rows + 1, (checksum + row_hash(self.written, cells)) % MODULUS
        return rows, checksum

    def state_at(self, head: int) -> sa.Select[*tuple[Any, ...]]:
        """Select the state that the deltas up to a transaction give. Later ones must not have been compacted."""
        seen = select(self.delta).where(self.delta.c._txid <= head).subquery("seen")
        return self.living(self.reduced(seen, self._names).subquery("reduced"))

    def unlike(self, conn: Connection, head: int, since: int = 1) -> int:
        """How many rows the state has otherwise than its deltas fold to, or only one of them has.

        Of the keys alone that a delta, or a row of the state, of a transaction from `since` on has.
        """
        names = [c.name for c in self.target.columns]
        state: FromClause = self.target
        seen: FromClause = select(self.delta).where(self.delta.c._txid <= head).subquery("seen")
        if since > 1 and (search := DeltaSearch.if_indexed(conn, self.delta, self.key_names)):
            state, seen = self._touched_since(search, head, since)
        anew = self.living(self.reduced(seen, self._names).subquery("reduced")).subquery("anew")
        is_, fold = select(*(state.c[n] for n in names)), select(*(anew.c[n] for n in names))
        missing, surplus = fold.except_all(is_).subquery("missing"), is_.except_all(fold).subquery("surplus")
        counts = [conn.execute(select(func.count()).select_from(rows)).scalar_one() for rows in (missing, surplus)]
        return max(counts)

    def _touched_since(self, search: DeltaSearch, head: int, since: int) -> tuple[FromClause, FromClause]:
        """Those rows, of the state and of deltas, whose keys a transaction from `since` on has touched."""
        deltas, into, keys = self.delta, self.target, self.key_names
        by_delta = select(*(deltas.c[k] for k in keys)).where(deltas.c._txid.between(since, head))
        in_state = select(*(into.c[k] for k in keys)).where(into.c._txid >= since)
        touched = by_delta.union(in_state).cte("touched")
        is_seen = txid_of_key(deltas) <= head
        parts = search.rows(touched, is_seen)
        return KeySearch.scanning(into, keys).rows(touched), sa.union_all(*parts).subquery()

    def merge(self, conn: Connection, after: int, until: int) -> int:
        """Merge the deltas up to `until` into one row a key, where `after` is up to where that was done before.

        The row keeps a txid of those that it stands for, so the fold of the deltas stays what it was. Returns how many
        rows went.
        """
        deltas, names = self.delta, self.key_names
        search = DeltaSearch.indexed(conn, deltas, names)
        columns = [c.name for c in deltas.columns]
        fresh = select(*(deltas.c[n] for n in names)).where(deltas.c._txid > after, deltas.c._txid <= until).distinct()
        fresh = fresh.subquery("fresh")
        base = temporary(conn, self._named("base"), deltas.columns)
        for versions in search.rows(fresh, txid_of_key(deltas) <= until):
            old = versions.subquery("old")
            old = select(old, func.count().over(partition_by=[*old.c[*names]]).label("_versions")).subquery("counted")
            # A key with one live row is merged already.
            can_shrink = (old.c._versions > 1) | old.c.get(DELETED.name, sa.false())
            conn.execute(insert(base).from_select(columns, select(*old.c[*columns]).where(can_shrink)))
        # What is merged is nobody's any more.
        others = [c for c in columns if c not in ("_txid", "_writer")]
        merged = self.kept_in_base(self.reduced(base, others).subquery("reduced"))
        given = {**{c.name: c for c in merged.selected_columns}, "_writer": sa.literal(0, sa.BigInteger)}
        merged = merged.with_only_columns(*(given[c] for c in columns))
        # It may take values from the rows that are about to be deleted.
        result = temporary(conn, self._named("merged"), deltas.columns)
        conn.execute(insert(result).from_select(columns, merged))
        fresh = select(*base.c[*names]).distinct().subquery("fresh")
        same = and_(search.matches(base)[0], txid_of_key(deltas) == base.c._txid)
        gone = conn.execute(delete(deltas).where(same)).rowcount
        rows = addressed(deltas)
        for same_key in same_keys(rows, fresh, names)[1:]:
            old = in_deltas(rows, fresh, same_key, txid_of_key(rows) <= until)
            gone += conn.execute(delete(deltas).where(is_among(old))).rowcount
        inserting = insert(deltas).from_select(columns, select(result))
        kept = conn.execute(inserting.execution_options(preserve_rowcount=True)).rowcount
        base.drop(conn)
        result.drop(conn)
        return gone - kept

    def _named(self, what: str) -> str:
        """The name of a temporary table; two sinks of one name, in two schemas, have theirs at the same time."""
        return index_name(what, ".".join(self.table))

    def _noted(self, of: Delta, fingerprint: int) -> Applied:
        return {**self.noted(of), "fingerprint": _modulo(fingerprint), fingerprints.VERSION_KEY: fingerprints.VERSION}

    def _written_with(self, of: Voted) -> tuple[Column, ...]:
        """The columns of a delta, hidden ones behind the others; of an empty one those of tables that are anew."""
        hidden = (c for c in self.written if c.name.startswith("_"))
        return (*(of.columns if of.columns and of.rows else self.declared), *hidden)

    def _hashed_with(self, of: Voted) -> tuple[tuple[Column, ...], int]:
        return self._written_with(of), fingerprints.version_of(of)

    def current_fingerprint(self, conn: Connection, committed: Voted, which: Conditions = lambda _: ()) -> int:
        """Compute a delta's fingerprint with the columns and hash version of its commit.

        It is a sum over keys, so `which` can select the share of some.
        """
        txid = sa.literal(committed.txid, sa.BigInteger)
        return int(conn.execute(select(self._fingerprint_of(txid, *self._hashed_with(committed), which))).scalar_one())

    def _check_deltas(self, conn: Connection, pipeline: str, held: Sequence[Voted], faults: Faults) -> None:
        """Hold the deltas of transactions that have written the same columns against what was committed."""
        if not held:
            return
        found = self._fingerprints(conn, [one.txid for one in held], *self._hashed_with(held[0]))
        erased = erasures.fingerprint_losses(conn, pipeline, self.table, {one.txid: one.revision for one in held})
        for one in held:
            if _modulo(int(found[one.txid]) + erased.get(one.txid, 0)) != (one.applied or {}).get("fingerprint"):
                faults.add(f"{self.name}: the delta of transaction {one.txid} is not the one that was committed")

    def _fingerprints(
        self, conn: Connection, txids: Iterable[int], columns: Sequence[Column], version: int
    ) -> dict[int, int]:
        # No declared column begins with _, so none is taken for this one.
        txid = func.unnest(sa.cast(list(txids), ARRAY(sa.BigInteger))).column_valued("_of")
        return dict(map(tuple, conn.execute(select(txid, self._fingerprint_of(txid, columns, version)))))

    def _check_before(self, conn: Connection, of: Delta, before: Voted) -> None:
        """StageMismatch where a delta is not as it was committed: by what it folds to together with a release's rows
        nobody could tell any more.
        """
        if faults := self._delta_faults(conn, of.pipeline, before):
            raise StageMismatch(
                f"{of.pipeline}: {faults[0]}, so no rows were {'released' if of.release else 'replaced'}. Run "
                f"`ratchet verify {of.pipeline}` for details."
            )

    def _delta_faults(self, conn: Connection, pipeline: str, *committed: Voted) -> Sequence[str]:
        faults = Faults()
        # Of when the sink was of another kind there is nothing.
        hashed = (each for each in committed if "fingerprint" in (each.applied or {}))
        for _, alike in groupby(hashed, self._hashed_with):
            self._check_deltas(conn, pipeline, list(alike), faults)
        return faults.lines

    def _fold_up_to(
        self, conn: Connection, of: Delta, folded: Table, wanted: Table, same_key: sa.ColumnElement[bool], head: int
    ) -> None:
        """Fold these keys from all their deltas up to the head, where none can stand for others."""
        deltas = self.delta
        self._add(conn, folded, in_deltas(deltas, wanted, same_key, txid_of_key(deltas) <= head))

    def _add(self, conn: Connection, folded: Table, rows: sa.Select) -> int:
        """Merge rows of deltas by key, add them to `folded`, and return the number of keys."""
        reduced = self.reduced(rows.subquery("chosen"), self._names)
        adding = insert(folded).from_select([c.name for c in reduced.selected_columns], reduced)
        return conn.execute(adding.execution_options(preserve_rowcount=True)).rowcount

    def _add_winners(self, conn: Connection, folded: Table, wanted: Table, winner: FromClause) -> None:
        """Add the row that a lateral subquery finds in an index for each key."""
        rows = select(*winner.c[*folded.c.keys()]).select_from(wanted.join(winner, sa.true()))
        with in_index_order(conn):
            conn.execute(insert(folded).from_select(folded.c.keys(), rows))

    def _put(self, conn: Connection, keys: Table, folded: Table) -> None:
        """Put what the keys fold to in place of the state; a key that folds to nothing is deleted."""
        into, names, rows = self.target, self.key_names, self.living(folded).subquery("new rows")
        touched, living = (conn.execute(select(func.count()).select_from(each)).scalar_one() for each in (keys, rows))
        bulk_merge.overwrite(conn, into, names, rows, living, is_plain=bulk_merge.is_supported(conn, into, folded))
        if living < touched:
            # EXCEPT takes a null for another, and hashes.
            gone = select(keys).except_(select(*rows.c[*names])).subquery("gone")
            search = KeySearch.indexed(conn, into, names, keys)
            search.lock(conn, gone)
            for deletion in search.deletions(gone):
                conn.execute(deletion)
        folded.drop(conn)


@cache
def _target(sink: Keyed) -> Table:
    """The same object each time, so that SQLAlchemy compiles a statement about it once."""
    schema, name = sink.table
    unique = sa.UniqueConstraint(*sink.key_names, name=f"{name}_key", postgresql_nulls_not_distinct=True)
    columns = map(sql_column, (*sink.state, TXID))
    table = Table(name, MetaData(), *columns, unique, schema=schema)
    declared_indexes.add(table, sink.indexes, has_view=False)
    return with_storage_parameters(table, {"fillfactor": sink.fillfactor})


@cache
def _delta(sink: Keyed) -> Table:
    table = delta.table(sink.home, sink).to_metadata(MetaData())
    sink.index(table)
    return table


def _modulo(fingerprint: int) -> str:
    """As text, since JSON numbers are not 64 bits wide."""
    return str(int(fingerprint) % 2**64)
