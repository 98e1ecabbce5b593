"""Chooses a run's next piece of work, under the pipeline's lock and without contacting Airflow or Kafka.

`for_run` lists the sources of work in order of priority, and the first source that returns an outcome decides.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TypeVar

from sqlalchemy import Connection

from ratchet.errors import Fenced, NotRevisable, RatchetError, RecordsLost, TombstonesLost
from ratchet.features.attempts import attempt_hooks
from ratchet.features.compacted import tombstones
from ratchet.features.corrections import replays
from ratchet.features.corrections.eligibility import Eligibility
from ratchet.features.corrections.retained_offsets import RetainedOffsets
from ratchet.features.kept import offline
from ratchet.features.row_checks.row_limits import ConnectionOf
from ratchet.features.times import cutoffs
from ratchet.ledger import requests
from ratchet.ledger.rows import Binding, PipelineState, Transaction
from ratchet.ledger.states import State
from ratchet.ledger.transactions import lock_pipeline, newest_revision, read_transaction
from ratchet.ledger.work import Claim, Run, clause, counted, utc
from ratchet.planning import allocate, backlog, sizing
from ratchet.planning.allocate import OffsetsRequest, OffsetsResponse, RunLimits
from ratchet.planning.begin_result import Begun, How, Skip, Skipped, build_result
from ratchet.protocol import claims, halts
from ratchet.protocol.deadlines import abort_overdue
from ratchet.protocol.offsets import generations
from ratchet.protocol.plan import voted_and_gone
from ratchet.protocol.turns import waits_for
from ratchet.sinks import stage
from ratchet.sinks.lookup import sinks_of
from ratchet.spec.pipeline import Pipeline

T = TypeVar("T")
Outcome = Begun | Skipped | RatchetError | OffsetsRequest
"""An error is returned instead of raised if the changes that led to it must be stored."""
Source = Callable[[Connection, PipelineState, "Search"], T | None]


@dataclass(frozen=True)
class RunOptions:
    """The purpose of a run, and the lookups that refine its plans."""

    replay_first: bool = False
    """Whether the run was started for a queued replay, which then goes before new records."""
    for_request: bool = False
    """Whether the run takes only work that its stored request needs."""
    busy: tuple[Claim, ...] = ()
    """The claims that a run with a request is working on while it asks for more."""
    followers: frozenset[int] = frozenset()
    """The queued replays that it is about to commit together with one of those claims."""
    record_size: sizing.RecordSize | None = None
    """Lets a spec without sizes derive them from its backlog. `connection_of` finds its destinations' limits."""
    connection_of: ConnectionOf | None = None
    offsets_at: backlog.OffsetsAt | None = None
    """Lets a backlog be cut by day. The run then gets a request for the rest."""


@dataclass(frozen=True)
class WorkOrder:
    """A run's sources of work, and the replays that it may take when it cannot load."""

    sources: Sequence[Source[Outcome]]
    if_not_allocated: Sequence[Source[Begun]] = ()
    """No records are waiting, or the pipeline is full, paused, halted or stopped by a loss."""
    if_kafka_fails: Sequence[Source[Begun]] = ()
    """Kafka has returned an error or lost records."""
    if_topic_is_gone: Sequence[Source[Begun]] = ()
    """The topic was deleted or recreated, and `if_kafka_fails` had no work."""


def for_run(run: Run, limits: RunLimits, options: RunOptions) -> WorkOrder:
    """Return the places where a run looks for work, in order."""
    if options.for_request and options.busy:
        return WorkOrder([_wait_for_older_work, _requested_replay, _requested_records])
    if options.for_request:
        return WorkOrder([_held_claim, _requested_kept_replay, _abandoned_work, _requested_replay, _requested_records])
    sources: list[Source[Outcome]] = [_own_transaction]
    if options.replay_first:
        # Kept records go first, because an abandoned load may be waiting for Kafka.
        sources += [_abandoned_kept_revision, _next_replay_if_kept, _abandoned_work, partial(_next_replay, quiet=True)]
    else:
        sources.append(_abandoned_work)
    sources.append(_new_records)
    if limits.interval_end is not None:
        # A replay must not take the place of the interval's load.
        return WorkOrder(sources)
    return WorkOrder(
        sources,
        if_not_allocated=[_next_replay],
        if_kafka_fails=[] if run.clear_number else [_abandoned_kept_revision, _replay_from_ledger_if_kept],
        if_topic_is_gone=[_replay_from_ledger],
    )


@dataclass(frozen=True)
class Search:
    """A run that looks for work, and the facts that it has collected so far."""

    spec: Pipeline
    run: Run
    limits: RunLimits
    options: RunOptions
    order: WorkOrder
    ended_runs: Collection[tuple[str, str]] = ()
    """The DAG and run ids that Airflow has reported as inactive. Any other run counts as active."""
    kafka: OffsetsResponse | None = None
    retained: RetainedOffsets = field(default_factory=RetainedOffsets)
    """The records that Kafka still has, which limit the replays that may fill a keyed sink."""
    request: requests.Request | None = None
    held: Sequence[Transaction] = ()
    """The transactions that a run with a request has claimed."""
    given_up: list[str] = field(default_factory=list[str])
    """Collects a message for each queued replay that could not be started."""

    @property
    def requested_txids(self) -> Sequence[int]:
        return self.request.txids if self.request else ()


def find_work(conn: Connection, search: Search, kafka: OffsetsResponse | None) -> Outcome:
    """Lock the pipeline and try the run's sources. An OffsetsRequest means: ask Kafka, and call again."""
    spec, search = search.spec, replace(search, kafka=kafka)
    state = lock_pipeline(conn, spec.name)
    if state is None:
        return OffsetsRequest(generations.NOTHING_KNOWN)
    if refusal := cutoffs.refusal(spec, state):
        raise refusal
    abort_overdue(conn, spec.name)
    if search.options.for_request:
        search = _with_request(conn, state, search)
    outcome = _first(conn, state, search, search.order.sources)
    return outcome or Skipped(Skip.REQUEST_WAITS, f"{spec.name}: no work is available for run {search.run} yet")


def find_replay(conn: Connection, search: Search, sources: Sequence[Source[Begun]]) -> Begun | None:
    """Lock the pipeline and try one of the order's lists of replays."""
    state = lock_pipeline(conn, search.spec.name)
    return state and _first(conn, state, search, sources)


def replace_failed_load(conn: Connection, search: Search, error: RatchetError) -> Begun | None:
    """Try the order's `if_kafka_fails`, unless the run already has a transaction."""
    state = lock_pipeline(conn, search.spec.name) if search.order.if_kafka_fails else None
    if state is None or claims.binding_of(conn, search.run):
        return None
    begun = _first(conn, state, search, search.order.if_kafka_fails)
    return begun and replace(begun, message=f"{begun.message}; no new records can be loaded: {error}")


def _first(conn: Connection, state: PipelineState, search: Search, sources: Sequence[Source[T]]) -> T | None:
    return next((outcome for source in sources if (outcome := source(conn, state, search))), None)


def _new_records(conn: Connection, state: PipelineState, search: Search) -> Outcome:
    """Allocate a transaction. If that is not possible, try the order's `if_not_allocated`."""
    outcome = allocate.allocate_next(conn, search.spec, state, search.run, search.kafka, search.limits)
    if isinstance(outcome, Begun | OffsetsRequest):
        return outcome
    search = replace(search, given_up=[])
    begun = find_replay(conn, search, search.order.if_not_allocated)
    if begun is None and isinstance(outcome, Skipped):
        return replace(outcome, message="; ".join((outcome.message, *search.given_up)))
    return begun or outcome


def _next_replay(
    conn: Connection,
    state: PipelineState,
    search: Search,
    txids: Sequence[int] | None = None,
    *,
    without_kafka: bool = False,
    quiet: bool = False,
) -> Begun | None:
    """Start a queued replay or release. Unless `quiet`, the message names the entries that were given up before it."""
    spec, run, retained = search.spec, search.run, search.retained
    queued, given_up = replays.begin_next(conn, spec, state, run, retained, without_kafka=without_kafka, txids=txids)
    search.given_up.extend(given_up)
    if queued is None:
        return None
    claim, entry = queued
    what = "release of dead letters" if entry.is_release else entry.kind.noun
    why = f"{what} requested by {entry.who}: {entry.reason}"
    if entry.code_hash != spec.code_hash and not entry.is_erasure:
        why += f"; it was requested with code version {entry.code_hash} but runs with {spec.code_hash}"
    return build_result(conn, spec, claim, "replayed", why if quiet else "; ".join((why, *given_up)))


def _next_replay_if_kept(
    conn: Connection, state: PipelineState, search: Search, *, without_kafka: bool = False
) -> Begun | None:
    """Start the next queued replay only if its transaction has kept records."""
    entry = replays.next_due(conn, state.pipeline, without_kafka=without_kafka)
    is_kept = entry and offline.is_kept(conn, state.pipeline, entry.txid)
    return _next_replay(conn, state, search, without_kafka=without_kafka) if is_kept else None


# These two overtake the queued entries that need Kafka. The ledger has kept records, and the dead letters of a release.
_replay_from_ledger = partial(_next_replay, without_kafka=True)
_replay_from_ledger_if_kept = partial(_next_replay_if_kept, without_kafka=True)


def _with_request(conn: Connection, state: PipelineState, search: Search) -> Search:
    """Add the run's request and claims. Raises Fenced if the run has ended or was cleared."""
    name, run = state.pipeline, search.run
    request = requests.of_run(conn, name, run)
    held = [row for row in claims.held_by(conn, name, run) if not (row.revision and row.halted_at)]
    if request is None or request.ended_at or any(row.clear_number > run.clear_number for row in held):
        raise Fenced(f"{name}: run {run.run_id} has already ended or was cleared. Clear it to repeat its work.")
    return replace(search, request=allocate.note_planned(conn, state, request), held=held)


def _wait_for_older_work(conn: Connection, state: PipelineState, search: Search) -> Skipped | None:
    """Leave older work until the run is idle, so that its claims commit in the order in which they were opened."""
    needed = [r for r in claims.unclaimed(conn, search.spec) if not r.revision or r.txid in search.requested_txids]
    if any(row.token not in search.options.busy for row in (*search.held, *needed)):
        return Skipped(Skip.REQUEST_WAITS, f"{state.pipeline}: run {search.run} has to finish older work first")
    return None


def _held_claim(conn: Connection, state: PipelineState, search: Search) -> Outcome | None:
    """Resume a transaction that this run has claimed and can continue."""
    for row in search.held:
        if row.clear_number < search.run.clear_number:
            return _take(conn, state, search, row, "resumed", "resumed after a clear", afresh=True)
        if not row.claim_ended and stage.needs_new_epoch(conn, sinks_of(search.spec), row):
            return _take(conn, state, search, row, "resumed", "restarted, because PostgreSQL has lost its staged rows")
        is_waiting = row.state == State.PREPARED and not row.revision and waits_for(conn, state, row.txid)
        if not row.claim_ended and not is_waiting:
            return build_result(conn, search.spec, row.token, "resumed", "assigned to this run")
    return None


def _requested_kept_replay(conn: Connection, state: PipelineState, search: Search) -> Outcome | None:
    """Put the request's kept records before abandoned work, which may fail for as long as Kafka is unavailable."""
    has_unclaimed = claims.unclaimed(conn, search.spec)
    kept = offline.kept_among(conn, state.pipeline, search.requested_txids) if has_unclaimed else None
    if not kept:
        return None
    adopted = _abandoned_work(conn, state, search, only_kept=True)
    return adopted or _next_replay(conn, state, search, sorted(kept), quiet=True)


def _requested_replay(conn: Connection, state: PipelineState, search: Search) -> Begun | None:
    txids = [txid for txid in search.requested_txids if txid not in search.options.followers]
    return _next_replay(conn, state, search, txids, quiet=True)


def _requested_records(conn: Connection, state: PipelineState, search: Search) -> Outcome | None:
    assert search.request is not None, "find_work has read it"
    return allocate.load_for(conn, search.spec, state, search.run, search.kafka, search.limits, search.request)


def _own_transaction(conn: Connection, state: PipelineState, search: Search) -> Outcome | None:
    """Return to the transaction that the run has already begun. After a clear, finish it or replay it."""
    spec, run = search.spec, search.run
    binding = claims.binding_of(conn, run)
    if binding is not None:
        return _repeated(conn, spec, state, run, binding)
    before = claims.earlier_binding(conn, run)
    if before is None:
        return None
    if before.txid <= state.pruned:
        # The ledger knows only that a pruned transaction has finished.
        Eligibility(conn, spec, state).check_start(before.txid)
    original = read_transaction(conn, spec.name, before.txid)
    newest = newest_revision(conn, spec.name, before.txid)
    where = f"{spec.name}: transaction {before.txid}"
    is_mine = (original.dag_id, original.run_id) == (run.dag_id, run.run_id)
    if newest.revision and newest.is_unfinished and (newest.dag_id, newest.run_id) == (run.dag_id, run.run_id):
        return _take(conn, state, search, newest, "resumed", "resumed after a clear", afresh=True)
    if original.state == State.VOIDED:
        return Skipped(Skip.VOIDED, f"{where} is voided: {original.reason}")
    if original.state != State.COMMITTED:
        if not is_mine and not original.claim_ended:
            return Skipped(Skip.ADOPTED, f"{where} was adopted by run {original.run_id}, which is processing it")
        return _take(conn, state, search, original, "resumed", "resumed after a clear", afresh=True)
    if not is_mine:
        return _committed_by_another(where, original, Eligibility(conn, spec, state))
    if replays.is_in_progress(conn, spec.name, besides=before.txid) or _is_requested(conn, newest):
        Eligibility(conn, spec, state).check_start(before.txid)
        if replays.is_queued(conn, spec.name, before.txid):
            replays.adopt(conn, spec.name, [before.txid], str(run), f"run {run.run_id} was cleared")
        else:
            replays.enqueue(conn, spec, [before.txid], str(run), f"run {run.run_id} was cleared")
        # The binding keeps a repeated begin from queuing the replay again.
        claims.bind(conn, run, original.token)
        return _waits(conn, state, before.txid)
    claim = replays.begin_whole(conn, spec, state, before.txid, run, search.retained)
    why = (
        f"replaying with code version {spec.code_hash} to replace the result committed at {utc(original.committed_at)}"
    )
    return build_result(conn, spec, claim, "revised", why)


def _is_requested(conn: Connection, revision: Transaction) -> bool:
    """Whether a run is processing this revision for its request, and would fail if it were superseded."""
    if not revision.is_unfinished or revision.claim_ended:
        return False
    holder = Run(revision.dag_id, revision.run_id, revision.clear_number)
    return requests.of_run(conn, revision.pipeline, holder) is not None


def _waits(conn: Connection, state: PipelineState, txid: int) -> Skipped:
    """Skip a cleared run whose replay has to wait for a running one."""
    queue = counted(replays.waiting(conn, state.pipeline), "replay is", "replays are")
    return Skipped(
        Skip.REPLAY_WAITS,
        f"{state.pipeline}: queued a replay of transaction {txid}; {queue} waiting. The previous result remains until "
        "the replay commits",
    )


def _repeated(conn: Connection, spec: Pipeline, state: PipelineState, run: Run, binding: Binding) -> Begun | Skipped:
    """Answer a begin that Airflow repeats, without starting anything new.

    The transaction may have finished: another run adopted it, this run was deleted and recreated with the same id, or
    its begin task was cleared while it ran. The run is then skipped.
    """
    if binding.txid <= state.pruned:
        was = f"{spec.name}: transaction {binding.txid} was committed or voided, and has been pruned from the ledger"
        return Skipped(
            Skip.PRUNED, f"{was}, so it is not reprocessed. To load new records, trigger a run with another id"
        )
    row = read_transaction(conn, binding.pipeline, binding.txid, binding.revision)
    what = f"{spec.name}: {row}"
    if row.is_unfinished:
        if row.claim != binding.claim:
            raise Fenced(f"{what} was adopted by run {row.run_id}, which will finish it")
        if row.claim_ended:
            raise Fenced(f"{what}: this run has already ended. Clear the run to retry it")
        return build_result(conn, spec, binding.token, "resumed", "already started by this run")
    if row.state == State.VOIDED:
        return Skipped(Skip.VOIDED, f"{what} is voided: {row.reason}")
    if (row.dag_id, row.run_id) != (run.dag_id, run.run_id):
        return _committed_by_another(what, row, Eligibility(conn, spec, state))
    if replays.is_queued(conn, spec.name, row.txid):
        return _waits(conn, state, row.txid)
    why = f"{what} was already committed by this run or a deleted run with the same id, so it is not reprocessed"
    clear = "" if Eligibility(conn, spec, state).obstacles([row.txid]) else f"clear run {run.run_id} to replay it, or "
    advice = f"{clear}trigger a run with another id to load new records"
    return Skipped(Skip.COMMITTED_BEFORE, f"{clause(why)}; {advice}")


def _committed_by_another(what: str, row: Transaction, eligibility: Eligibility) -> Skipped:
    clear = "" if eligibility.obstacles([row.txid]) else ". Clear that run to replay it"
    why = f"{what} was adopted and committed by run {row.run_id}{clear}"
    return Skipped(Skip.COMMITTED_BY_ANOTHER, why)


def _abandoned_kept_revision(conn: Connection, state: PipelineState, search: Search) -> Begun | None:
    outcome = _abandoned_work(conn, state, replace(search, kafka=None), only_kept=True)
    return outcome if isinstance(outcome, Begun) else None


def _abandoned_work(
    conn: Connection, state: PipelineState, search: Search, *, only_kept: bool = False
) -> Outcome | None:
    """Adopt the first abandoned transaction or revision. A lost run's claim is ended here and counts as a failure."""
    spec, run, request = search.spec, search.run, search.request
    unclaimed, halt = claims.unclaimed(conn, spec), halts.halt(conn, spec.name)
    for row in claims.abandoned(unclaimed, lambda dag, run_id: (dag, run_id) not in search.ended_runs, state, halt):
        if request and (row.txid not in request.txids if row.revision else request.is_loaded(row.txid - 1)):
            continue
        if only_kept and not (row.revision and offline.is_kept(conn, spec.name, row.txid)):
            continue
        lost_by = row.run_id
        if not row.claim_ended:
            row = read_transaction(conn, row.pipeline, row.txid, row.revision, lock=True)
            # The lost run's settle task may have ended it in the meantime.
            if not row.claim_ended:
                row = claims.end(conn, spec, row, who=str(run), why=f"run {lost_by} was lost")
        if row.halted_at is not None:
            if row.revision:
                continue
            return None
        outcome = _take(conn, state, search, row, "adopted", f"adopted from run {lost_by}")
        if not isinstance(outcome, NotRevisable):
            return outcome
    return None


def _take(
    conn: Connection,
    state: PipelineState,
    search: Search,
    row: Transaction,
    how: How,
    why: str,
    *,
    afresh: bool = False,
) -> Outcome:
    """Claim unfinished work, unless other code has voted for records that Kafka no longer has.

    Those votes are then the last copy, and the earlier code can still commit them. A revision is given up instead.
    """
    spec, run, kafka = search.spec, search.run, search.kafka
    if row.revision and not row.is_release and (row.code_hash != spec.code_hash or row.state == State.ABORTED):
        try:
            eligibility = Eligibility(
                conn, spec, state, selected=[row.txid], run_offsets=search.retained, periods=row.periods
            )
            eligibility.check_restart(row.txid)
        except NotRevisable as error:
            claims.give_up(conn, row, who=str(run), why=str(error).removeprefix(f"{spec.name}: "))
            return error
    # The records of a release are in the ledger.
    needs_kafka = not row.is_release and row.state in (State.OPEN, State.PREPARED)
    needs_kafka = needs_kafka and not (row.revision and offline.is_kept(conn, spec.name, row.txid))
    if needs_kafka and row.code_hash != spec.code_hash:
        if kafka is None or kafka.of_all is None or generations.known(conn, state) != kafka.known:
            return replace(allocate.ask(conn, state), is_for_plan=False)
        gone = ", ".join(map(str, voted_and_gone(conn, row, kafka.of_all)))
        problem = (
            f"{row} was started with code version {row.code_hash}, but this process has {spec.code_hash}, and Kafka "
            "no longer has"
        )
        if gone and row.revision:
            why = f"{problem} {gone} for reprocessing"
            claims.give_up(conn, row, who=str(run), why=why)
            return NotRevisable(f"{spec.name}: {clause(why)}; the replay was given up and the previous result remains")
        if not gone and row.state == State.PREPARED and tombstones.overdue(conn, spec, row):
            return TombstonesLost(
                f"{spec.name}: {row} was prepared with code version {row.code_hash}, but this process has "
                f"{spec.code_hash}, and its compacted topic may have lost tombstones since. Nothing was changed. "
                f"Deploy the earlier code to commit it, or skip its records with `ratchet void {spec.name} {row.txid} "
                "--reason …`"
            )
        if gone:
            return RecordsLost(
                f"{spec.name}: {problem} {gone} for reprocessing. Nothing was changed. Deploy the earlier code to "
                f"commit it, or skip its records with `ratchet void {spec.name} {row.txid} --reason …`"
            )
    return build_result(conn, spec, claims.take(conn, spec, row, run, attempt_hooks(spec), afresh=afresh), how, why)
