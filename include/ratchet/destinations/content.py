"""The rows to deliver, streamed from the ledger's database."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import accumulate, islice
from typing import Any, LiteralString, cast

import psycopg
from psycopg import sql
from psycopg.errors import IdleInTransactionSessionTimeout
from sqlalchemy.dialects import postgresql

from ratchet.destinations import offset_groups, row_ids, streams
from ratchet.errors import LedgerUnreachable, StageMismatch
from ratchet.ledger.schema import DELTA_SCHEMA
from ratchet.ledger.work import Relation, counted, name_of
from ratchet.sinks.revisions.hidden import visible_sql
from ratchet.sinks.types import SENT, sql_type
from ratchet.spec.columns import Column
from ratchet.values.txids import Txids
from ratchet.values.withheld import postgres_said

UTF8 = "set local client_encoding to 'UTF8'"
"""COPY uses the session's encoding, which defaults to that of each database."""
_EXACT_FLOATS = "set local extra_float_digits = 1"
"""The precision of floats depends on session settings."""
_AT_A_TIME = 5_000
_CHUNK_BYTES = 1 << 20


class TrialEnded(StageMismatch):
    """All rows of a trial delivery have been read, and the destination must discard them."""


@dataclass(frozen=True)
class Content:
    """All visible rows up to transaction `until`, in commit order or in key order.

    `conn` holds the snapshot in which they are read. `relation` is the delta table, or a keyed sink's state table.
    """

    conn: psycopg.Connection[Any]
    relation: Relation
    until: int
    fields: tuple[Column, ...]
    """The declared columns at the time the rows were written."""
    added: tuple[Column, ...] = field(default=SENT, kw_only=True)
    """The metadata columns that ratchet adds to every row."""
    key: tuple[Column, ...] = field(default=(), kw_only=True)
    """The key columns, or none for an append-only sink."""
    skipped: tuple[str, ...] = field(default=(), kw_only=True)
    """The ids of rows to omit."""
    trial: range | None = field(default=None, kw_only=True)
    """In a trial delivery, the indexes of the rows to offer. Reading raises TrialEnded after the last one."""
    route: tuple[str, str] | None = field(default=None, kw_only=True)
    """A column and a value, to select only those of the offered rows that have it."""
    on_read: Callable[[int], None] | None = field(default=None, kw_only=True, compare=False, repr=False)
    """Called with the number of rows read so far, at intervals and at the end of each pass over the rows."""

    @property
    def columns(self) -> tuple[Column, ...]:
        return (*self.fields, *self.added)

    def copied(self, columns: Sequence[sql.Composable]) -> Iterator[bytes | bytearray | memoryview]:
        """Yield the expressions for each row in binary COPY format, raising the same errors as `selected`.

        The rows of a single step come in the order in which they were written.
        """
        query = self._query(columns, in_order=self._is_sorted)
        statement = sql.SQL("copy ({}) to stdout (format binary)").format(query)
        with self._translating_errors(), self.conn.cursor() as cursor:
            cursor.execute(UTF8)
            with cursor.copy(statement) as rows:
                remaining = iter(rows)
                for group, first in enumerate(remaining):
                    self._report(group * _AT_A_TIME)
                    yield first
                    yield from islice(remaining, _AT_A_TIME - 1)
            self._finish(cursor.rowcount)

    def as_csv(self, columns: Sequence[sql.Composable]) -> Generator[bytes]:
        """Like `copied`, but yield chunks of complete rows as UTF-8 CSV without a header.

        A null is an empty field and an empty string is quoted. Floats have enough digits to round-trip.
        """
        query = self._query(columns, in_order=self._is_sorted)
        statement = sql.SQL("copy ({}) to stdout (format csv)").format(query)
        with self._translating_errors(), self.conn.cursor() as cursor:
            cursor.execute(UTF8)
            cursor.execute(_EXACT_FLOATS)
            with cursor.copy(statement) as rows:
                # COPY yields single rows, which are too small to parse efficiently.
                buffer = bytearray()
                for row_count, row in enumerate(rows, 1):
                    buffer += row
                    if len(buffer) >= _CHUNK_BYTES:
                        yield bytes(buffer)
                        buffer.clear()
                        self._report(row_count)
                if buffer:
                    yield bytes(buffer)
            self._finish(cursor.rowcount)

    def selected(self, columns: Sequence[sql.Composable]) -> Generator[tuple[Any, ...]]:
        """Yield the expressions for each row as a tuple, fetching in batches. May raise LedgerUnreachable.

        Unlike during a COPY, the session is idle between fetches, so PostgreSQL's idle timeout disconnects a suspended
        process.
        """
        with self._translating_errors(), self.conn.cursor(name="step") as cursor:
            if self.skipped:
                self.conn.execute(UTF8)
            cursor.itersize = _AT_A_TIME
            cursor.execute(self._query(columns, in_order=True))
            row_count = 0
            for row in cursor:
                row_count += 1
                yield row
                if not row_count % _AT_A_TIME:
                    self._report(row_count)
            self._finish(row_count)

    def streamed(self, selected: Sequence[streams.Stream]) -> Generator[streams.Chunk]:
        """Like `selected`, but yield the concatenated bytes of each expression, in chunks of complete rows.

        The chunks are in order. The rows of a `Change` may be in any order within a chunk.
        """
        with self._translating_errors(), closing(streams.read_ahead(self._chunks(selected))) as chunks:
            self.conn.execute(f"{UTF8}; {_EXACT_FLOATS}")
            row_count = 0
            for chunk in chunks:
                yield chunk
                row_count += chunk.rows
                self._report(row_count)
            self._finish(row_count)

    def matching(
        self, columns: Sequence[sql.Composable], condition: sql.Composable, limit: int
    ) -> list[tuple[Any, ...]]:
        """Evaluate expressions for up to `limit` rows that meet a condition."""
        query = sql.SQL("select {} from {} where {} limit {}")
        with self._translating_errors():
            self.conn.execute(UTF8)
            selected = sql.SQL(", ").join(columns)
            return self.conn.execute(query.format(selected, _aliased(self._offered), condition, limit)).fetchall()

    def count(self, ids: Sequence[str] | None = None) -> int:
        """Count all rows, or those that have one of the ids."""
        condition = sql.SQL("true") if ids is None else row_ids.among(ids, self.key, self.fields)
        return self.matching([sql.SQL("count(*)")], condition, 1)[0][0]

    def index_of(self, row_id: str) -> int | None:
        """Return the index that a row has in trials, or None if it is not offered."""
        query = sql.SQL("select n - 1 from (select row_number() over ({}), {} from {}) numbered (n, found) where found")
        with self._translating_errors():
            self.conn.execute(UTF8)
            matches = row_ids.among([row_id], self.key, self.fields)
            row = self.conn.execute(query.format(self._order, matches, _aliased(self._offered))).fetchone()
        return row[0] if row else None

    def end_trial(self) -> None:
        """Raise TrialEnded in a trial delivery. Destinations call this before they commit."""
        if self.trial is not None:
            raise TrialEnded

    def _query(self, columns: Sequence[sql.Composable], *, in_order: bool) -> sql.Composed:
        query = sql.SQL("select {} from {}").format(sql.SQL(", ").join(columns), _aliased(self._offered))
        return query + self._order if in_order else query

    def _chunks(self, selected: Sequence[streams.Stream]) -> Generator[streams.Chunk]:
        query = self._query([stream.expression for stream in selected], in_order=True)
        return streams.read_rows(self.conn, selected, query)

    @property
    def _order(self) -> sql.Composed:
        """The ORDER BY clause for `_aliased` rows. A bare name would refer to an output column, such as a cast."""
        by = [column.name for column in self.key] or ["_txid", "_partition", "_offset", "_n"]
        return sql.SQL(" order by ") + sql.SQL(", ").join(sql.Identifier("offered", name) for name in by)

    @property
    def _offered(self) -> sql.Composed:
        return self._filter(self._rows)

    def _filter(self, rows: sql.Composed) -> sql.Composed:
        """Omit the rows that are skipped, outside the trial or on another route."""
        if self.skipped:
            skipped = row_ids.among(self.skipped, self.key, self.fields)
            rows = sql.SQL("(select * from {}) pending where not {}").format(rows, skipped)
        if self.trial is not None:
            window = sql.SQL("(select * from {}{} offset {} limit {}) trial")
            rows = window.format(_aliased(rows), self._order, self.trial.start, len(self.trial))
        if self.route is not None:
            routed = sql.SQL("(select * from {}) routed where {} = {}")
            rows = routed.format(rows, sql.Identifier(self.route[0]), self.route[1])
        return rows

    def _finish(self, row_count: int) -> None:
        self.end_trial()
        self._check(row_count)
        self._report(row_count)

    def _report(self, row_count: int) -> None:
        if self.on_read is not None:
            self.on_read(row_count)

    @property
    def _is_sorted(self) -> bool:
        """Whether COPY output is sorted by position or key."""
        return True

    @property
    def _rows(self) -> sql.Composed:
        """The FROM item and WHERE clause that select the rows."""
        # A state table has no rows above the head. An existing table may have users' rows with txid 0.
        rows = sql.SQL("{} where _txid between 1 and {}").format(sql.Identifier(*self.relation), self.until)
        return rows + sql.SQL(" and ") + visible_sql(self.relation) if self.relation[0] == DELTA_SCHEMA else rows

    def _check(self, row_count: int) -> None:
        """Raise if the row count is not the expected one."""

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        """Translate errors of the ledger's database, so that they are not attributed to the destination."""
        try:
            yield
        except (psycopg.OperationalError, psycopg.InterfaceError, IdleInTransactionSessionTimeout) as error:
            raise LedgerUnreachable(f"the ledger did not respond while rows were being read: {error}") from error
        except psycopg.Error as error:
            # The original message may quote a value.
            message = postgres_said(error, private=True)
            raise StageMismatch(
                f"{'.'.join(self.relation)}: its rows cannot be read: {message}; nothing was sent"
            ) from error


@dataclass(frozen=True)
class Puts(Content):
    """The current row of each key changed by a range of steps that ends with transaction `until`.

    For a deleted key, all other columns are null, including `_txid`. The steps are delivered together, because the
    state table only holds the result of the last one.
    """

    delta: Relation
    txids: tuple[int, ...]
    """The transactions of which every touched key is sent."""
    writers: tuple[int, ...]
    """The writers whose deltas count for these transactions."""
    pipeline: str
    steps: tuple[int, int]
    """The range of steps, exclusive at the start and inclusive at the end."""
    since: int = field(default=0, kw_only=True)
    """Rows of transactions before this one are omitted, because the steps had only duplicates of their keys."""
    revised: tuple[int, ...] = field(default=(), kw_only=True)
    """The transactions of which only the keys that their revisions changed are sent, regardless of `since`."""
    skipped_deletions: tuple[str, ...] = field(default=(), kw_only=True)
    """The identities of keys whose deletion the destination missed. A revision that touches one offers it again."""
    missed: Txids = field(default_factory=Txids, kw_only=True)
    """The transactions of which the keys of all earlier revisions are sent too."""
    all_keys: bool = field(default=False, kw_only=True)
    """Whether every key is sent, because totals do not record the unchanged groups that a transaction has rows in."""
    has_erasures: bool = field(default=False, kw_only=True)
    """Whether one of the steps is an erasure by key."""

    @property
    def _key_names(self) -> sql.Composed:
        return sql.SQL(", ").join(sql.Identifier(column.name) for column in self.key)

    def _logged_keys(self, txids: Sequence[int]) -> sql.Composed:
        """A SELECT for the keys that these steps' revisions of the transactions have logged."""
        condition = sql.SQL(" and step > {} and step <= {} and txid = any({}::bigint[])")
        return self._key_log + condition.format(*self.steps, list(txids))

    @property
    def _key_log(self) -> sql.Composed:
        key_parts = [
            sql.SQL("(key)[{}]::{}").format(number, sql.SQL(_type_of(column)))
            for number, column in enumerate(self.key, 1)
        ]
        return sql.SQL(
            "select {} from ratchet.exchanged join ratchet.steps using (pipeline, txid, revision) where pipeline = {} "
            "and schema = {} and name = {}"
        ).format(sql.SQL(", ").join(key_parts), self.pipeline, *self.relation)

    def _touched_keys(self, txids: Sequence[int]) -> sql.Composed:
        """A SELECT for the keys in the transactions' current and replaced deltas."""
        return sql.SQL(
            "select {} from {} where _txid = any({}::bigint[]) and _writer = any({}::bigint[]) union {}"
        ).format(
            self._key_names, sql.Identifier(*self.delta), list(txids), list(self.writers), self._logged_keys(txids)
        )

    def _with_state(self, keys: sql.Composable) -> sql.Composed:
        join = sql.SQL("({}) touched left join {} using ({})")
        return join.format(keys, sql.Identifier(*self.relation), self._key_names)

    @property
    def _rows(self) -> sql.Composed:
        touched = self._touched_keys(self.txids)
        if self.all_keys:
            touched += sql.SQL(" union select {0} from {1} union select {0} from {2} where {3}").format(
                self._key_names, sql.Identifier(*self.relation), sql.Identifier(*self.delta), has_txid(self.missed)
            )
        elif self.missed:
            touched += sql.SQL(" union {} and {}").format(self._key_log, has_txid(self.missed, "txid"))
        if self.has_erasures:
            erased = sql.SQL(" union {} and erased_from is not null and step > {} and step <= {}")
            touched += erased.format(self._key_log, *self.steps)
        rows = self._with_state(touched)
        if self.since:
            rows += sql.SQL(" where _txid is null or _txid >= {}").format(self.since)
        if not self.revised:
            return rows
        changed = self._logged_keys(self.revised) + sql.SQL(" and changed")
        keys = sql.SQL("select {} from {} union {}").format(self._key_names, rows, changed)
        if self.skipped_deletions:
            keys += sql.SQL(" union select {} from {} where _txid is null and {} = any({}::text[])").format(
                self._key_names,
                self._with_state(self._touched_keys(self.revised)),
                row_ids.identity(self.key),
                list(self.skipped_deletions),
            )
        return self._with_state(keys)


@dataclass(frozen=True)
class MissingKeys(Puts):
    """The rows of a keyed sink that were last changed by a `missed` transaction."""

    @classmethod
    def of(cls, rows: Content, missed: Txids) -> MissingKeys:
        return cls(**vars(rows), delta=rows.relation, txids=(), writers=(), pipeline="", steps=(0, 0), missed=missed)

    @property
    def _rows(self) -> sql.Composed:
        return sql.SQL("{} where {}").format(sql.Identifier(*self.relation), has_txid(self.missed))


@dataclass(frozen=True)
class Change(Content):
    """The rows of one step: those of the writers named in the votes of transaction `until`.

    If `replaces` is true, they replace the destination's rows of the same txid; otherwise they are appended. Reading
    raises StageMismatch after the last row if the count differs from `rows`, the total in the votes.
    """

    revision: int
    replaces: bool
    rows: int
    writers: tuple[int, ...]

    @property
    def txid(self) -> int:
        return self.until

    def routed(self, column: str, values: Sequence[str]) -> tuple[dict[str, Change], int]:
        """Split the rows by a column. Return the part of each value that occurs, and the number of other rows."""
        counts = [sql.SQL("count(*) filter (where {} = {})").format(sql.Identifier(column), value) for value in values]
        ((total, *numbers),) = self.matching([sql.SQL("count(*)"), *counts], sql.SQL("true"), 1)
        if self.trial is None:
            self._check(total)
        parts: dict[str, Change] = {
            value: replace(self, route=(column, value), rows=rows, on_read=partial(self._report_part, earlier))
            for value, rows, earlier in zip(values, numbers, accumulate(numbers, initial=0), strict=False)
            if rows
        }
        return parts, total - sum(numbers)

    def _report_part(self, earlier_rows: int, rows: int) -> None:
        if self.on_read is not None:
            self.on_read(earlier_rows + rows)

    @property
    def _is_sorted(self) -> bool:
        # Each writer wrote its rows in order, and sorting millions takes as long as reading them.
        return False

    def _chunks(self, selected: Sequence[streams.Stream]) -> Generator[streams.Chunk]:
        if self.trial is not None or self.rows < offset_groups.MIN_ROWS:
            return super()._chunks(selected)
        rows = self._filter(sql.SQL("(select ctid, * from {}) addressed").format(self._rows))
        return offset_groups.read(self.conn, self.relation, rows, self.columns, selected)

    @property
    def _order(self) -> sql.Composed:
        # PostgreSQL sorts fastest if the first key breaks most ties, so that key holds the partition and the offset.
        order = sql.SQL(" order by _partition * {0} + least(_offset, {0} - 1), offered._offset, offered._n")
        return order.format(1 << 40)

    @property
    def _rows(self) -> sql.Composed:
        return sql.SQL("{} where _txid = {} and _writer = any({}::bigint[])").format(
            sql.Identifier(*self.relation), self.txid, list(self.writers)
        )

    def check_count(self) -> None:
        """Raise the StageMismatch that reading the rows would raise."""
        self._check(self.count())

    def _check(self, row_count: int) -> None:
        if row_count != self.rows:
            raise StageMismatch(
                f"{name_of(self.txid, self.revision)}: {'.'.join(self.relation)} has {counted(row_count, 'row')} for "
                f"it, but the ledger records {self.rows:,}; nothing was sent. Run `ratchet verify` to see whether rows "
                "have expired, were erased or are missing. Then run `ratchet attach NAME DESTINATION --anew --reason "
                "…` to send the remaining rows, or `ratchet detach NAME DESTINATION --reason …` to continue without "
                "the destination."
            )


def has_txid(txids: Txids, column: str = "_txid") -> sql.Composed:
    """Build the condition that a row belongs to one of the transactions."""
    ranges = ",".join(f"[{first},{last}]" for first, last in txids.ranges)
    return sql.SQL("{} <@ {}::int8multirange").format(sql.Identifier(column), f"{{{ranges}}}")


def _aliased(rows: sql.Composable) -> sql.Composed:
    return sql.SQL("(select * from {}) offered").format(rows)


def _type_of(column: Column) -> LiteralString:
    # The type name is generated, and contains no user input.
    return cast("LiteralString", sql_type(column.type).compile(dialect=postgresql.dialect()))
