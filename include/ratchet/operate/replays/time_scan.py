"""Reads time ranges from Kafka for transactions that were voided, or committed before votes had timestamps."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import accumulate, takewhile
from time import monotonic, sleep

from sqlalchemy import ColumnElement, Connection, exists, func, select
from sqlalchemy.dialects.postgresql import insert

from ratchet.errors import RatchetError
from ratchet.ledger import schema, topic_rows
from ratchet.ledger.connection import Ledger, be_quick, bound
from ratchet.ledger.period import Period
from ratchet.ledger.requests import among
from ratchet.ledger.schema import slices, time_ranges, transactions
from ratchet.ledger.states import State
from ratchet.ledger.topics import Topics
from ratchet.ledger.transactions import lock_pipeline, read_line
from ratchet.ledger.work import OffsetRange, counted
from ratchet.protocol.offsets import generations
from ratchet.protocol.plan import read_ranges
from ratchet.source.kafka import Kafka
from ratchet.source.offsets import KnownLogs
from ratchet.source.port import Origin
from ratchet.source.range_times import Times, coalesce, times_by_txid
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.subscription import Subscription

BATCH_TRANSACTIONS, BATCH_OFFSETS = 1_000, 5_000_000
"""Results are stored after this much work, rounded up to a whole transaction."""
REPORT_SECONDS = 10
_IDLE_SECONDS = 300
"""PostgreSQL releases the lock of a scan that has made no progress for this long."""
_POLL_SECONDS = 0.25


@dataclass(frozen=True)
class _Missing:
    """A transaction without a time range. `records` is None if it was voided."""

    txid: int
    txn_time: datetime
    records: int | None
    ranges: tuple[OffsetRange, ...]

    @property
    def offsets(self) -> int:
        return sum(map(len, self.ranges))


def scan(
    ledger: Ledger,
    spec: Pipeline,
    kafka_properties: Mapping[str, str],
    period: Period | None,
    say: Callable[[str], None],
) -> None:
    """Store the missing time ranges of the transactions that could overlap a period, or of all transactions.

    Concurrent calls take turns, and an interrupted scan keeps its finished batches. A transaction gets no time range
    unless Kafka still has all its records.
    """
    with ledger.snapshot() as conn:
        query = select(transactions.c.txid).where(*_is_missing(conn, spec, period))
        txids: list[int] = list(conn.execute(query.order_by(transactions.c.txid)).scalars())
    if not txids:
        return
    say(f"{spec.name}: reading the timestamps of {counted(len(txids), 'transaction')} from Kafka.")
    with Kafka(dict(kafka_properties)) as kafka:
        _Scan(ledger, spec, kafka, say).run(txids)


def _is_missing(conn: Connection, spec: Pipeline, period: Period | None = None) -> list[ColumnElement[bool]]:
    t, line = transactions.c, read_line(conn, spec.name)
    first, last = (line.pruned + 1, line.head) if line else (1, 0)
    return [
        t.pipeline == spec.name,
        t.revision == 0,
        t.txid.between(first, last),
        ~exists().where(time_ranges.c.pipeline == t.pipeline, time_ranges.c.txid == t.txid),
        # A transaction that stands for an accepted loss has no slices.
        exists().where(slices.c.pipeline == t.pipeline, slices.c.txid == t.txid),
        *([t.txn_time + spec.max_future >= period.start] if period else []),
    ]


class _Scan:
    def __init__(self, ledger: Ledger, spec: Pipeline, kafka: Kafka, say: Callable[[str], None]):
        self._ledger, self._spec, self._kafka, self._say = ledger, spec, kafka, say
        self._reported_at = monotonic()
        self._unknown = 0

    def run(self, txids: list[int]) -> None:
        name, total = self._spec.name, len(txids)
        # The lock only avoids duplicate work. Polling keeps the waiting runs from holding snapshots.
        try_lock = select(func.pg_try_advisory_xact_lock(func.hashtext("ratchet time scan"), func.hashtext(name)))
        while txids:
            with self._ledger.begin() as conn:
                last = self._batch(conn, txids[:BATCH_TRANSACTIONS]) if conn.execute(try_lock).scalar() else None
            if last is None:
                self._report("waiting for another process that is reading the timestamps")
                sleep(_POLL_SECONDS)
                continue
            txids = [txid for txid in txids if txid > last]
            self._say(f"{name}: checked {total - len(txids):,} of {counted(total, 'transaction')}.")
        if self._unknown:
            unknown = counted(self._unknown, "transaction")
            self._say(f"{name}: the time range of {unknown} stays unknown, because Kafka no longer has all records.")

    def _batch(self, conn: Connection, txids: list[int]) -> int:
        """Scan the first of these transactions, and return the last txid that needs no more work."""
        bound(conn, _IDLE_SECONDS, "local")
        name, t, r = self._spec.name, transactions.c, schema.ranges.c
        source_of = select(func.max(r.source)).where(r.pipeline == t.pipeline, r.txid == t.txid).scalar_subquery()
        query = select(t.txid, source_of.label("source")).where(*_is_missing(conn, self._spec), among(t.txid, txids))
        rows = conn.execute(query.order_by(t.txid)).all()
        if not rows:
            return txids[-1]
        # Offsets can repeat between source generations.
        source: int = rows[0].source
        txids = [row.txid for row in takewhile(lambda row: row.source == source, rows)]
        topics = topic_rows.of_source(conn, name, source)
        known = KnownLogs(topics, generations.lineages(conn, name, source))
        select_retained = partial(self._retained, known, generations.ends(conn, name, source) or {})
        retained = select_retained(self._load(conn, topics, txids))
        before = accumulate((each.offsets for each in retained), initial=0)
        batch = [each for each, offsets in zip(retained, before, strict=False) if offsets < BATCH_OFFSETS]
        try:
            times = self._read(conn, topics, batch)
        except RatchetError:
            if select_retained(batch) == batch:
                raise
            # Retention has overtaken the read, so the batch starts over.
            return txids[0] - 1
        complete = [each for each in select_retained(batch) if self._is_complete(each, times[each.txid])]
        self._store(conn, complete, times)
        last = txids[-1] if batch == retained else batch[-1].txid
        self._unknown += txids.index(last) + 1 - len(complete)
        return last

    def _load(self, conn: Connection, topics: Topics, txids: Sequence[int]) -> list[_Missing]:
        """Read the offsets that each transaction's current result came from, which exclude accepted losses."""
        t, s = transactions.c, slices.c
        cut = select(func.jsonb_agg(s.ranges)).where(s.pipeline == t.pipeline, s.txid == t.txid, s.epoch == t.epoch)
        query = (
            select(t.txid, t.txn_time, t.state, t.records, cut.scalar_subquery().label("cut"))
            .where(t.pipeline == self._spec.name, among(t.txid, txids), t.releases.is_(None))
            .where((t.revision == 0) | (t.state == State.COMMITTED))
        )
        newest = {row.txid: row for row in conn.execute(query.order_by(t.txid, t.revision))}
        missing: list[_Missing] = []
        for row in newest.values():
            records = row.records if row.state == State.COMMITTED else None
            parts: list[list[list[int]]] = row.cut if row.cut and records != 0 else []
            ranges = tuple(each for part in parts for each in read_ranges(topics, part) if len(each))
            missing.append(_Missing(row.txid, row.txn_time, records, ranges))
        return missing

    def _retained(self, known: KnownLogs, ends: Mapping[int, int], missing: list[_Missing]) -> list[_Missing]:
        """Select the transactions whose offsets are all in the logs that they were planned for."""
        ids, planned = self._kafka.ids({r.topic for each in missing for r in each.ranges}), known.topics.ids
        names = tuple(sorted(name for name in ids if ids[name] == planned.get(name)))
        if not names:
            return [each for each in missing if not each.ranges]
        now = self._kafka.offsets(Subscription(names, compacted=self._spec.source.compacted), known=known)

        def is_retained(r: OffsetRange) -> bool:
            end = min(now.same(r.partition, r.until_offset), ends.get(r.partition, r.until_offset))
            return end == r.until_offset and now.beginning[r.partition] <= r.from_offset

        return [each for each in missing if all(map(is_retained, each.ranges))]

    def _read(self, conn: Connection, topics: Topics, batch: Sequence[_Missing]) -> dict[int, Times]:
        def on_progress(records: int) -> None:
            if self._report(f"read {counted(records, 'timestamp')}, starting at transaction {batch[0].txid}"):
                conn.execute(select(1))  # Resets the idle timeout.

        source = self._spec.source
        origins = {name: Origin(0, topic_id, source.compacted) for name, topic_id in topics.ids.items()}
        ranges = coalesce(r for each in batch for r in each.ranges)
        summarize = partial(times_by_txid, {each.txid: each.ranges for each in batch}, on_progress)
        return self._kafka.read_timestamps(ranges, origins, source.reader, summarize)

    def _is_complete(self, missing: _Missing, times: Times) -> bool:
        """Whether compaction cannot have removed any of the transaction's records."""
        if missing.records is None:
            return not self._spec.source.compacted or times.records == missing.offsets
        return times.records == missing.records

    def _store(self, conn: Connection, complete: Sequence[_Missing], times: Mapping[int, Times]) -> None:
        if not complete:
            return
        name, t = self._spec.name, transactions.c
        # The pipeline may have been pruned during the read, or dropped and started again.
        be_quick(conn)
        lock_pipeline(conn, name)
        query = select(t.txid, t.txn_time).where(*_is_missing(conn, self._spec), among(t.txid, list(times)))
        current = {(row.txid, row.txn_time) for row in conn.execute(query)}
        txids = [each.txid for each in complete if (each.txid, each.txn_time) in current]
        if rows := [(name, txid, times[txid].earliest, times[txid].latest) for txid in txids]:
            conn.execute(insert(time_ranges).values(rows).on_conflict_do_nothing())

    def _report(self, message: str) -> bool:
        """Log a message unless one was logged recently, and return whether it was logged."""
        if monotonic() - self._reported_at < REPORT_SECONDS:
            return False
        self._reported_at = monotonic()
        self._say(f"{self._spec.name}: {message}.")
        return True
