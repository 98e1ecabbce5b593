"""One sequence's databases, its simulated topics and its DAG runs."""

# SQL here contains only names that the test generates.
# ruff: noqa: S608

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial, partialmethod
from io import BytesIO
from typing import Any, Self
from unittest.mock import patch

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
from psycopg.rows import dict_row

from ratchet import Condition
from ratchet.errors import RatchetError, RecordsLost, ReplayLoss
from ratchet.features.attempts import process_slice, take_try
from ratchet.features.commits import commit
from ratchet.ledger.requests import Request
from ratchet.ledger.times.time_range import Period, union
from ratchet.ledger.work import OffsetRange, Run, SliceWork
from ratchet.operate.replays import time_scan
from ratchet.planning.begin_result import Begun
from ratchet.protocol.claims import settle
from ratchet.runs.outcome import Outcome, finish
from ratchet.runs.runner import Runner
from ratchet.sinks.port import Sink
from ratchet.sinks.writer import Writer
from ratchet.source.offsets import TopicOffsets
from ratchet.status import gaps
from ratchet.status.versions import summaries
from ratchet.testing import Endpoint, Sandbox, sandbox
from tests.batches import computing_in
from tests.cursor_reader import CursorReaders
from tests.operations.shortcuts import shortcuts
from tests.proof.kept_records import SimulatedKafka, batch_at

from . import assertions, specs
from .history import History, Snapshot
from .reference import ORDERS, REFUNDS, TOTALS, Code, Row, kind_of, midnight


class Deployment(Sandbox):
    """A sandbox that checks each commit. With `bulk`, small transactions take the paths of large ones.

    With `tiny_buffers`, writers flush after every two rows.
    """

    def __init__(self, server: str, code: Code, bulk: bool = False, tiny_buffers: bool = False):
        super().__init__(specs.pipeline(code, code), server, deliver=True)
        self.code, self.history, self._bulk, self._tiny_buffers = code, History(), bulk, tiny_buffers
        self.trace: list[str] = []
        self.compared: Counter[str] = Counter()
        self._cursors = CursorReaders(self.compared)
        self.snapshots: list[Snapshot] = []
        self.log_start = 0
        """The offset below which Kafka has deleted the records."""
        self._commits: set[tuple[int, int]] = set()

    def __enter__(self) -> Self:
        with self._stack as stack:
            stack.enter_context(shortcuts())
            stack.enter_context(patch.object(time_scan, "Kafka", lambda _: self.kafka()))
            if self._bulk:
                stack.enter_context(patch("ratchet.sinks.revisions.hidden.MIN_RECORDS", 0))
                stack.enter_context(patch("ratchet.sinks.bulk_merge.MIN_ROWS", 1))
                stack.enter_context(
                    patch.multiple("ratchet.features.indexes.bulk_loads", MIN_RECORDS=1, _MAX_HISTORY=10**6)
                )
                stack.enter_context(patch("ratchet.features.indexes.bulk_loads._has_large_load", lambda *_: True))
            if self._tiny_buffers:
                stack.enter_context(patch("ratchet.sinks.writer.BUFFER_BYTES", 0))
                stack.enter_context(patch.object(Writer, "write", partialmethod(_write_in_pairs, Writer.write)))
            warehouse = stack.enter_context(sandbox._database(self._server))
            self._endpoints = {"warehouse": Endpoint(warehouse)}
            super().__enter__()
            stack.push(self._stack)
            connect = partial(psycopg.connect, autocommit=True, row_factory=dict_row, prepare_threshold=None)
            self._reader, self.warehouse = (stack.enter_context(connect(url)) for url in (self.url, warehouse))
            self._use(self.code)
            self.observe()
            self._stack = stack.pop_all()
        return self

    @property
    def now(self) -> Snapshot:
        return self.snapshots[-1]

    def select(self, statement: str) -> list[dict[str, Any]]:
        return self._reader.execute(statement).fetchall()

    def migrate(self, code: Code) -> None:
        self.deploy(specs.pipeline(code, self.code))
        self._use(code)

    def _use(self, code: Code) -> None:
        written = [sink for sink in code.sinks if kind_of(sink) not in (REFUNDS, TOTALS)]
        self.code, self._endpoints["rates"] = code, Endpoint("", extra={"rate": code.rate, "sinks": written})
        self.spec = self.spec.model_copy(update={"slice_records": 4, "max_records": 1000})
        self._deployed, self.history.versions[code] = self.spec, self.spec.code_hash

    @contextmanager
    def failing_code(self) -> Iterator[None]:
        """Let the transform and a gate raise errors."""
        spec = self.spec.model_copy(update={"gates": [Condition("raises", "1 / (select 0) = 1")]})
        with patch.object(self, "spec", spec), patch.dict(self._endpoints, rates=Endpoint("")):
            yield

    # Kafka

    def _topic(self, *_: object) -> TopicOffsets:
        offsets = super()._topic()
        # The topics share one sequence of offsets, and each loses only its own records.
        starts = {partition: offset + 1 for offset, partition in enumerate(self._partitions[: self.log_start])}
        return replace(offsets, beginning={each: starts.get(each, 0) for each in offsets.stable})

    def _positions(self, ranges: Sequence[OffsetRange]) -> list[tuple[int, int]]:
        positions = ((r.partition, offset) for r in ranges for offset in range(r.from_offset, r.until_offset))
        return [(partition, offset) for partition, offset in positions if self._partitions[offset] == partition]

    def _consume(self, ranges: Sequence[OffsetRange]) -> pa.RecordBatch:
        if any(offset < self.log_start for _, offset in self._positions(ranges)):
            raise RecordsLost(f"retention has deleted the records before offset {self.log_start}")
        return batch_at({at: self._records[at[1]] for at in self._positions(ranges)})

    def _fetch(self, work: SliceWork) -> pa.RecordBatch:
        self.history.txids |= {offset: work.token.txid for _, offset in self._positions(work.ranges)}
        return self._consume(work.ranges) if work.releases is None else super()._fetch(work)

    def kafka(self) -> SimulatedKafka:
        return SimulatedKafka(self._topic().topics.ids, self._topic, self._consume)

    # Runs

    def _runner(self) -> Runner:
        return Runner(self._ledger, self.spec, Run(ORDERS, f"run_{next(self._runs)}"), self._topic, lambda *_: False)

    def _process(self, begun: Begun) -> None:
        for part in begun.slices:
            if isinstance(work := take_try(self._ledger, self.spec, begun.claim, part.number), SliceWork):
                process_slice(self._ledger, self.spec, work, partial(self._job, work))

    def _commit(self, begun: Begun) -> None:
        self._process(begun)
        commit(self._ledger, self.spec, begun.claim, self._open)
        self.observe()

    def prepare(self) -> int | None:
        """Start a run that ends before its commit, and return its txid."""
        runner = self._runner()
        if not isinstance(begun := runner.begin(), Begun):
            return None
        with suppress(ReplayLoss, RecordsLost):
            self._process(begun)
        settle(self._ledger, self.spec, runner.run, succeeded=False, reason="the run was stopped")
        return begun.claim.txid

    def run_all(self) -> list[RatchetError]:
        """Start runs until one has no work, and return the errors of those that failed."""
        errors: list[RatchetError] = []
        while True:
            runner, reason = self._runner(), None
            try:
                if not isinstance(begun := runner.begin(), Begun):
                    return errors
                self._commit(begun)
            except RatchetError as error:
                self.trace.append(f"#   {(reason := f'{error.code}: {error}')}")
                assert str(error) not in map(str, errors[:-1]), f"the runs keep failing: {reason}"
                errors.append(error)
            settle(self._ledger, self.spec, runner.run, succeeded=not reason, reason=reason)

    def drain_queue(self) -> bool:
        """Start a run that takes all queued replays, in batches where it can, and return whether it succeeds."""
        runner = self._runner()
        with suppress(ReplayLoss, RecordsLost):
            if isinstance(begun := runner.begin(drains=True, replay_first=True), Begun):
                self._commit(begun)
            elif isinstance(begun, Request):
                runner.work(self._process, self._open, between=self.observe, compute=computing_in(self))
        if request := runner.request():
            return finish(self._ledger, self.spec, runner.run, request).succeeded
        row = settle(self._ledger, self.spec, runner.run, succeeded=False, reason="the run ended").row
        return row is None or not row.is_unfinished

    def scanned(self, day: int) -> Period:
        period = Period(midnight(day), midnight(day + 1))
        time_scan.scan(self._ledger, self.spec, {}, period, lambda _: None)
        return period

    def submit_backfill(self, days: Sequence[int]) -> list[Runner]:
        """Create a Backfill's runs, each of which queues its replays."""
        since, periods = self.select("select clock_timestamp() as now")[0]["now"], [*map(self.scanned, days)]
        runners = [self._runner() for _ in days]
        for runner, period in zip(runners, periods, strict=True):
            runner.submit(runner.plan_period(period, since, load=True, others=union(periods)), "a backfill")
        return runners

    def run_backfill(self, runner: Runner) -> Outcome:
        with suppress(ReplayLoss, RecordsLost):
            if isinstance(begun := runner.begin(), Begun):
                self._commit(begun)
            else:
                runner.work(self._process, self._open, between=self.observe, compute=computing_in(self))
        return finish(self._ledger, self.spec, runner.run, runner.request())

    # Reading

    def observe(self) -> None:
        """Note the new commits, take a snapshot, and compare it with the history."""
        query = "select txid, revision, releases from ratchet.transactions where state = 'COMMITTED'"
        for txid, revision, releases in map(dict.values, self.select(f"{query} order by committed_at, txid")):
            if (txid, revision) not in self._commits:
                self._commits.add((txid, revision))
                if revision and releases is None and self.history.asked.days:
                    selected = self.history.selected(txid, self.code, is_release=False)
                    self.compared["partial replays"] += (
                        set() < selected < self.history.offsets_of(txid) - self.history.erased
                    )
                assertions.check_no_loss(self.history, txid, self.code, is_release=releases is not None)
                self.history.commit(txid, self.code, is_release=releases is not None)
        followers = (
            "select from ratchet.events where move = 'COMMITTED' and revision > 0 and detail->>'why' ~ '^together'"
        )
        self.compared["followers"] = len(self.select(followers))
        self.snapshots.append(self._snapshot())
        self._cursors.refresh(self._reader, self.code.sinks)
        self.history.partly_filled &= {sink for sink, gap in self.now.gaps.items() if gap}
        self.compared["deleted keys"] += bool(assertions.check_deleted_keys(self.history, self.now))
        assertions.check_rows(self.history, self.now)
        assertions.check_stale(self.history, self.code, self.now)

    def row_chunks(self) -> dict[int, str]:
        """Return each transaction's decompressed row chunks as text."""
        rows = self.select("select txid, array_agg(data) as files from ratchet.row_chunks group by txid")
        return {row["txid"]: str([pq.read_table(BytesIO(each)).to_pylist() for each in row["files"]]) for row in rows}

    def _snapshot(self) -> Snapshot:
        with self._ledger.snapshot() as conn:
            reports = [each for each in gaps.of_spec(conn, self.spec) if each.sink and not each.destination]
            stale = summaries(conn, self._deployed, sorted(set(self.history.txids.values())), only_stale=True)
        missing, accepted = ({sink: set() for sink in self.code.sinks} for _ in range(2))
        for each in reports:
            txids = {txid for first, last in each.txids for txid in range(first, last + 1)}
            missing[each.sink] |= txids
            # A partial fill makes an accepted gap alert again, but Backfills still skip it.
            before = self.now.accepted.get(each.sink, set()) if self.snapshots else set()
            accepted[each.sink] |= txids if each.accepted else txids & before
        return Snapshot(
            rows={sink: Counter(map(Row.of, self.select(f"select * from {sink}"))) for sink in self.code.sinks},
            copies={sink: self._copy(sink) for sink in self.code.sinks if specs.has_destination(sink, self.code)},
            letters={row["offset"] for row in self.select('select "offset" from ratchet.dead_letters')},
            gaps=missing,
            accepted=accepted,
            wrong={each.sink for each in reports if each.wrong},
            stale=set(stale),
        )

    def _copy(self, sink: str) -> Counter[Row]:
        try:
            return Counter(map(Row.of, self.warehouse.execute(f"select * from {sink}")))
        except psycopg.errors.UndefinedTable:
            return Counter()


def _write_in_pairs(writer: Writer, write: Callable[..., None], sink: Sink, rows: pa.Table, **options: bool) -> None:
    for start in range(0, len(rows), 2):
        write(writer, sink, rows.slice(start, 2), **options)
