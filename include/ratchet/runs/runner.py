"""Finds and does a run's work.

A run with a request can do that work itself, and then waits only for transactions that another active run holds.
It never needs a further run to start, so any number of requests finish under any limit on active runs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from time import monotonic

from sqlalchemy import func

from ratchet.errors import Fenced, IllegalMove, RatchetError, Refused
from ratchet.features.commits import commit, move_on
from ratchet.features.corrections import replays
from ratchet.features.corrections.batches.results import Computed
from ratchet.features.delivery.deliver import Open
from ratchet.features.kept import offline
from ratchet.features.times.time_ranges import check_dated
from ratchet.ledger import migrations, requests, schema
from ratchet.ledger.connection import Ledger
from ratchet.ledger.requests import Request
from ratchet.ledger.rows import Transaction
from ratchet.ledger.states import State
from ratchet.ledger.times.time_range import END_OF_TIME, Period, Periods
from ratchet.ledger.transactions import read_line, read_transaction
from ratchet.ledger.work import Claim, Run
from ratchet.logs import get_logger
from ratchet.planning import backlog
from ratchet.planning.begin import KafkaOffsets, begin
from ratchet.planning.begin_result import Begun, Skip, Skipped
from ratchet.planning.work_order import RunOptions
from ratchet.protocol import claims
from ratchet.protocol.claims import IsActive
from ratchet.protocol.hooks import Committed
from ratchet.protocol.plan import MOST_OFFSETS, end_of_interval
from ratchet.runs import creation, target, unloaded
from ratchet.runs.batches import Batches, Compute
from ratchet.runs.lookahead import Lookahead, is_safe
from ratchet.runs.lost_stages import was_lost
from ratchet.runs.progress import progress_of
from ratchet.runs.pruned import check_cleared_run
from ratchet.runs.target import Promise, Target
from ratchet.sinks import summaries
from ratchet.sinks.schema import validation
from ratchet.source.offsets import KnownLogs
from ratchet.spec.pipeline import Pipeline

_MAX_IDLE_ROUNDS = 20
_PROGRESS_LINES = 20
"""How many times a run counts its queued replays for the log."""
_SUMMARIZE_COMMITS = 20
_PROBE_SECONDS = 1
"""How often a run that works ahead checks that no migration has outdated its spec."""
_LEFT_TO_OTHERS = (Skip.ADOPTED, Skip.COMMITTED_BY_ANOTHER, Skip.REPLAY_WAITS, Skip.COMMITTED_BEFORE)


@dataclass(frozen=True)
class Runner:
    """One DAG run's access to the protocol."""

    ledger: Ledger
    spec: Pipeline
    run: Run
    kafka_offsets: KafkaOffsets
    is_active: IsActive
    max_records: int | None = None
    options: RunOptions = RunOptions()
    promise: Promise = Promise.NONE

    def request(self) -> Request | None:
        with self.ledger.begin() as conn:
            validation.probe(conn, self.spec)
            migrations.check(conn)
            return requests.of_run(conn, self.spec.name, self.run)

    def has_own_request(self, created: datetime | None, *, is_retry: bool) -> bool:
        """Whether the run has stored a request, as opposed to a deleted run with the same id.

        A Backfill's run ids consist of its dates, so they recur after `airflow db clean`. `created` is when Airflow
        created the task instance.
        """
        request = self.request()
        if request is None or request.since is None or created is None:
            return request is not None
        if request.ended_at is None and not is_retry and request.since < created:
            # The run was deleted before it settled.
            with self.ledger.begin() as conn:
                request = requests.change(conn, request, ended_at=request.since)
        return request.ended_at is None or request.ended_at >= created

    def check_not_pruned(self, run_after: datetime) -> None:
        """Raise NotRevisable if pruning may have deleted the record of what this cleared run did."""
        if self.request() is None:
            with self.ledger.snapshot() as conn:
                check_cleared_run(conn, self.spec.name, self.run, run_after)

    def plan_period(
        self, period: Period, since: datetime | None, *, load: bool, others: Periods | None = None
    ) -> Request:
        """Return the request for a period without storing it. With `load`, it includes unread records.

        `others` are the periods of the Backfill's other runs, which its replays select too.
        """
        check_dated(self.spec)
        return replace(self._plan_period(period, since, load=load), periods=others)

    def _plan_period(self, period: Period, since: datetime | None, *, load: bool) -> Request:
        try:
            ends = self._ends(period) if load else None
        except offline.KAFKA_ERRORS as error:
            with self.ledger.snapshot() as conn:
                if not unloaded.is_optional(conn, self.spec, period):
                    raise
                request = creation.for_period(conn, self.spec, self.run, period, since, {})
            exhausted = unloaded.is_exhausted(self.ledger, self.spec, self.kafka_offsets, error)
            return unloaded.skip(self.spec, request, error, exhausted=exhausted)
        with self.ledger.snapshot() as conn:
            return creation.for_period(conn, self.spec, self.run, period, since, ends)

    def submit(self, request: Request, reason: str) -> None:
        creation.submit(self.ledger, self.spec, self.run, request, reason)

    def begin(
        self, interval_end: datetime | None = None, *, drains: bool = False, replay_first: bool = False
    ) -> Begun | Skipped | Request:
        """Return the run's first transaction, why it has nothing to do, or a request for `work`.

        After a transaction, only a request of the kind "target" has more to do.
        """
        interval_end = interval_end if self.spec.plan == "interval" else None
        request = self.request() or self._resume_batch()
        # A load that has ended belongs to a deleted run with the same id.
        if request and not (request.is_load and request.ended_at):
            # The attempt that cut the backlog may have died before it stored the target.
            wanted = self._fetch_target(interval_end) if request.kind == "load" and not request.serial else None
            begun = self._claim_next(request)
            self._store_target(wanted, begun, interval_end)
        else:
            # This comes first, so that the run's own plan reaches it even while records arrive.
            wanted = self._fetch_target(interval_end)
            begun = self._begin(interval_end, replace(self.options, replay_first=replay_first), drains=drains)
            has_request = self._add_request(begun, drains=drains)
            if not self._store_target(wanted, begun, interval_end) and not has_request:
                return begun
        request = self._stored()
        is_alone = isinstance(begun, Begun) and self._is_mapped(request, begun.claim)
        with self.ledger.begin() as conn:
            request = requests.change(conn, request, serial=not is_alone)
        return begun if is_alone else request

    def work(
        self,
        process: Callable[[Begun], None],
        opens: Open,
        attempt: int = 1,
        between: Callable[[], None] = lambda: None,
        lookahead: Lookahead | None = None,
        compute: Compute | None = None,
    ) -> Transaction | Skipped | None:
        """Process and commit the request's transactions in turn, and call `between` after each.

        With `lookahead`, the next transactions are started before each commit, and `between` is called only if none
        was. Claims and commits always happen in the calling thread, in the same order. With `compute`, small replays
        are committed in batches.

        Returns what to wait for before calling again, which is another run's transaction or the open Kafka transactions
        that a Skipped describes. Returns None if nothing more can be done.

        Raises:
            Fenced: The run has ended, or a later `attempt` of the same task has started.
        """
        request = self._stored()
        with self.ledger.begin() as conn:
            requests.change(conn, request, attempt=func.greatest(schema.requests.c.attempt, attempt))
            lookahead = lookahead if lookahead and is_safe(conn, self.spec) else None
        idle_rounds, commits, ahead = 0, 0, list[Begun]()
        probed_at, batches = monotonic(), Batches(self.ledger, self.spec, request, compute)
        reread: Request | None = None
        while idle_rounds < _MAX_IDLE_ROUNDS:
            idle_rounds += 1
            request, reread = reread or self._stored(), None
            if request.attempt != attempt:
                raise Fenced(f"{self.spec.name}: attempt {request.attempt} of this task has taken over")
            if request.ended_at:
                ahead.clear()
            if ahead and monotonic() - probed_at > _PROBE_SECONDS:
                with self.ledger.begin() as conn:
                    validation.probe(conn, self.spec)
                probed_at = monotonic()
            begun = ahead.pop(0) if ahead else self._claim_next(request)
            if isinstance(begun, Begun):
                try:
                    batches.start(begun)
                    process(begun)
                    followers = batches.finish(begun)
                    if lookahead:
                        claim = partial(self._claim_ahead, request, begun, followers, ahead, batches)
                        lookahead.fill(self.spec, begun, ahead, commits, claim)
                    reread, txids = self._commit(request, begun.claim, followers, opens, commits)
                    batches.end(begun.claim, len(txids[1:]))
                except (Fenced, Refused) as error:
                    # An overlapping attempt of this task shares its claims.
                    if isinstance(error, Refused) and not was_lost(self.ledger, begun.claim):
                        raise
                    get_logger().warning(str(error))
                    ahead.clear()
                    batches = Batches(self.ledger, self.spec, request, compute)
                    continue
                idle_rounds, commits = 0, commits + 1
                if not ahead:
                    between()
                    reread = None
                continue
            request = self._stored()
            with self.ledger.snapshot() as conn:
                progress = progress_of(conn, self.spec, request)
            blocker = progress.blocker
            if not progress.has_work and not creation.extend(self.ledger, self.spec, self.run, request):
                return None
            if begun.reason is Skip.HELD_BACK:
                return None if target.give_up_if_overdue(self.ledger, request, begun) else begun
            if blocker and blocker.state == State.VOIDED:
                move_on(self.ledger, self.spec)
            elif blocker and blocker.run_id != self.run.run_id:
                return blocker
        raise IllegalMove(f"{self.spec.name}: the run makes no progress. Check `ratchet status`, and clear the run.")

    def _begin(self, interval_end: datetime | None, options: RunOptions, *, drains: bool) -> Begun | Skipped:
        arguments = (self.ledger, self.spec, self.run, self.kafka_offsets, self.is_active)
        # The trigger form's limit applies to the first transaction of a load.
        max_records = None if options.for_request and drains else self.max_records
        return begin(*arguments, max_records, interval_end, drains=drains, options=options)

    def _fetch_target(self, interval_end: datetime | None) -> Target | RatchetError | None:
        if self.promise is Promise.NONE or (self.spec.plan == "interval" and interval_end is None):
            return None
        try:
            return self._read_offsets(interval_end)
        except RatchetError as error:
            # Work that is already planned can finish without Kafka.
            return error

    def _read_offsets(self, interval_end: datetime | None) -> Target:
        with self.ledger.begin() as conn:
            state = read_line(conn, self.spec.name)
        before = end_of_interval(self.ledger, self.spec, interval_end, MOST_OFFSETS)
        return Target(self.kafka_offsets(before, KnownLogs(state.topics) if state else None), state)

    def _store_target(
        self, wanted: Target | RatchetError | None, begun: Begun | Skipped, interval_end: datetime | None
    ) -> bool:
        is_paused = isinstance(begun, Skipped) and begun.reason is Skip.PAUSED
        if wanted is None or (is_paused and self.promise is Promise.UNLESS_PAUSED):
            return False
        # A cleared run replays or awaits its transaction, and had reached its own target unless it failed.
        if self.run.clear_number and _is_replay(begun):
            with self.ledger.begin() as conn:
                earlier = requests.of_run(conn, self.spec.name, self.run, before_clear=True)
                has_begun = claims.earlier_binding(conn, self.run) is not None
            if has_begun and not (earlier and earlier.is_load and earlier.failure):
                return False
        if isinstance(wanted, RatchetError):
            wanted = self._fetch_target(interval_end) or wanted
        return target.store(self.ledger, self.spec, self.run, wanted, begun, interval_end)

    def _claim_next(self, request: Request, busy: tuple[Claim, ...] = (), followers: Computed = ()) -> Begun | Skipped:
        end = request.period_end if request.kind == "backfill" or request.is_load else None
        if request.kind == "backfill" and self.spec.time_column:
            # A record of any interval may have an event time in the period.
            end = END_OF_TIME
        txids = frozenset(follower.txid for follower, _ in followers)
        options = replace(self.options, for_request=True, busy=busy, followers=txids)
        return self._begin(end, options, drains=request.is_load)

    def _claim_ahead(
        self, request: Request, current: Begun, followers: Computed, ahead: list[Begun], batches: Batches
    ) -> Begun | None:
        if ahead and batches.start(ahead[-1]):
            # One batch is computed while another commits.
            return None
        try:
            begun = self._claim_next(request, tuple(each.claim for each in (current, *ahead)), followers)
        except Fenced:
            raise
        except RatchetError:
            # The earlier transactions commit first. A lasting error recurs when the run is idle.
            return None
        if not isinstance(begun, Begun):
            return None
        batches.start(begun)
        return begun

    def _stored(self) -> Request:
        with self.ledger.begin() as conn:
            if request := requests.of_run(conn, self.spec.name, self.run):
                return request
        raise Fenced(f"{self.spec.name}: the ledger has no request of run {self.run}. Clear the whole run.")

    def _ends(self, period: Period) -> dict[int, int]:
        """Return the offsets that a backfill loads up to. Without intervals, any unread record may be in its period."""
        current = self._read_offsets(period.end if self.spec.plan == "interval" and not self.spec.time_column else None)
        with self.ledger.snapshot() as conn:
            if current.state and unloaded.is_optional(conn, self.spec, period):
                unloaded.check_loadable(conn, self.spec, current.state, current.offsets)
        return (current.offsets.wanted or current.offsets.stable) if self.promise is Promise.NONE else current.ends

    def _resume_batch(self) -> Request | None:
        if not self.run.clear_number:
            return None
        with self.ledger.begin() as conn:
            request = creation.for_cleared_batch(conn, self.spec, self.run)
        if request:
            self.submit(request, f"run {self.run.run_id} was cleared")
        return request

    def _add_request(self, begun: Begun | Skipped, *, drains: bool) -> bool:
        """Store a request if the run was cleared or starts a batch of replays, and return whether it has one."""
        request = None
        if self.run.clear_number and _is_replay(begun):
            with self.ledger.snapshot() as conn:
                request = creation.for_clear(conn, self.spec, self.run)
            if request:
                self.submit(request, f"run {self.run.run_id} was cleared")
        elif drains and isinstance(begun, Begun) and begun.how == "replayed" and len(begun.slices) == 1:
            with self.ledger.begin() as conn:
                if request := creation.for_queue(conn, self.spec, self.run, begun.claim):
                    requests.store(conn, request)
        elif isinstance(begun, Begun) and begun.how == "allocated" and backlog.is_cut(self.spec):
            with self.ledger.begin() as conn:
                request = requests.of_run(conn, self.spec.name, self.run)
        return request is not None

    def _is_mapped(self, request: Request, claim: Claim) -> bool:
        """Whether mapped tasks process the claim. They find it through the run's binding."""
        if request.kind != "target":
            return self._is_all(request, claim)
        with self.ledger.begin() as conn:
            binding = claims.binding_of(conn, self.run)
        return binding is not None and binding.token == claim

    def _is_all(self, request: Request, claim: Claim) -> bool:
        """Whether committing the run's first claim leaves nothing to do, so that mapped tasks can process it."""
        with self.ledger.snapshot() as conn:
            progress = progress_of(conn, self.spec, request)
            binding = claims.binding_of(conn, self.run)
            is_queued = bool(replays.queued(conn, self.spec.name, progress.pending))
            # A load that began before the request has to be replayed after its commit.
            load = (
                read_transaction(conn, self.spec.name, request.head + 1) if request.until_txid > request.head else None
            )
        if load and request.since and load.opened_at < request.since:
            return False
        if binding is None or binding.token != claim or is_queued:
            return False
        if claim.revision:
            return progress.pending == (claim.txid,) and not progress.is_loading
        return not progress.pending and request.is_loaded(claim.txid)

    def _commit(
        self, request: Request, claim: Claim, followers: Computed, opens: Open, commits: int
    ) -> tuple[Request | None, Sequence[int]]:
        """Commit and end a claim, and return the stored request, if it was read, and the committed txids.

        Lake copies may lag, because the run's commit task delivers the rest.
        """
        log, started = get_logger(), monotonic()
        logs = partial(self.kafka_offsets, None)
        outcome = commit(self.ledger, self.spec, claim, opens, logs, may_lag=True, followers=followers)
        log.info(outcome.message)
        if not isinstance(outcome, Committed):
            return None, ()
        log.info(f"The commit and any deliveries took {monotonic() - started:.2f} s.")
        if followers or (claim.revision and (commits + 1) % _SUMMARIZE_COMMITS == 0):
            summaries.summarize(self.ledger, self.spec)
        with self.ledger.begin() as conn:
            row = read_transaction(conn, claim.pipeline, claim.txid, claim.revision, lock=True)
            if row.claim == claim.number and not row.claim_ended:
                claims.end(conn, self.spec, row, who=str(self.run), why="the run has finished it")
            if followers or (claim.revision and commits % (len(request.txids) // _PROGRESS_LINES + 1) == 0):
                queued = replays.count_queued(conn, self.spec.name, request.txids)
                log.info(f"Replays not started yet: {queued:,} of {len(request.txids):,}.")
            return requests.of_run(conn, self.spec.name, self.run), outcome.txids


def _is_replay(begun: Begun | Skipped) -> bool:
    return begun.claim.revision > 0 if isinstance(begun, Begun) else begun.reason in _LEFT_TO_OTHERS
