"""The commit of a revision, which waits for no turn.

The rows are exchanged and their keys merged up to the head under a lock of their own, so that loads commit meanwhile.
The commit lock is then taken only to check the state again, and to merge what those loads have added.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

import psycopg
from sqlalchemy import Connection, func
from sqlalchemy.exc import DBAPIError

from ratchet.errors import Fenced, LedgerUnreachable, NotRevisable, RatchetError, Refused, TransformError
from ratchet.features.announcements.hooks import announce
from ratchet.features.corrections import erasures, repair, replays
from ratchet.features.corrections.batches import results
from ratchet.features.corrections.batches.exchange import Exchange
from ratchet.features.corrections.batches.results import Computed, Unfit
from ratchet.features.corrections.eligibility import Eligibility
from ratchet.features.gaps import sink_gaps
from ratchet.ledger import steps
from ratchet.ledger.connection import Ledger
from ratchet.ledger.database.channel import notify
from ratchet.ledger.records import record_erasures
from ratchet.ledger.revisions import RevisionKind
from ratchet.ledger.rows import PipelineState, Transaction
from ratchet.ledger.states import State
from ratchet.ledger.transactions import lock_pipeline, lock_rows, lock_rows_of, move, read_line, read_transaction
from ratchet.ledger.work import Claim, clause, counted
from ratchet.logs import get_logger, progress_step
from ratchet.protocol.applied import newest_applied
from ratchet.protocol.commit import catch_up, check_meaning, check_ready, decide, outcome_if_ended
from ratchet.protocol.hooks import Commit, CommitHook, Committed
from ratchet.protocol.merging import Failed, check_constraints, deltas, failing, measured, updating_totals
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.port import Delta, Sink, Taken, Touched
from ratchet.sinks.revisions import exchanged
from ratchet.sinks.row_counts import counting_writes
from ratchet.sinks.schema import merge_rules
from ratchet.spec.pipeline import Pipeline
from ratchet.values.spans import spans

_Replaced = list[tuple[Sink, Delta, Touched | Taken | None]]


class _Restart(Exception):
    """A destination lacks an earlier commit, or the sinks to repair, skip or deliver have changed meanwhile."""


def commit_revision(
    ledger: Ledger, spec: Pipeline, claim: Claim, epoch: int, hooks: Sequence[CommitHook], followers: Computed = ()
) -> Committed | RatchetError:
    """Replace the older deltas by those of a revision's epoch. A voided load becomes COMMITTED too.

    A batch that cannot be committed is halved, until only the claim is left. The other followers stay queued.
    """
    while followers:
        try:
            return _commit(ledger, spec, claim, epoch, hooks, followers)
        except (Failed, Unfit, TransformError, OverflowError, DBAPIError, psycopg.Error) as error:
            # Other messages may quote values, and the transaction's own commit reports them properly.
            why = error if isinstance(error, Unfit) else "one of them has failed"
            get_logger().info(f"{claim}: splitting its batch of {len(followers) + 1} replays, because {why}.")
            followers = followers[: len(followers) // 2]
    try:
        return _commit(ledger, spec, claim, epoch, hooks, ())
    except Failed as failure:
        cause = failure.__cause__
    return _abort(ledger, spec, claim, epoch, cause)


def _commit(
    ledger: Ledger, spec: Pipeline, claim: Claim, epoch: int, hooks: Sequence[CommitHook], followers: Computed
) -> Committed:
    while True:
        for hook in hooks:
            hook.before_lock()
        try:
            with ledger.begin() as conn:
                batch = Exchange(spec, results.prepare(conn, spec, followers)) if followers else None
                return _exchange(conn, spec, claim, epoch, hooks, batch)
        except _Restart:
            catch_up(hooks)


def complete_erasures(ledger: Ledger, spec: Pipeline, claim: Claim, outcome: Committed) -> list[str]:
    """Finish the erasures that waited for this revision. This is an AfterCommit."""
    if claim.revision and not outcome.is_complete:
        with suppress(LedgerUnreachable, DBAPIError):
            return erasures.complete(ledger, spec)
    return []


def _abort(ledger: Ledger, spec: Pipeline, claim: Claim, epoch: int, cause: object) -> Committed | RatchetError:
    with ledger.begin() as conn:
        lock_pipeline(conn, spec.name)
        row = read_transaction(conn, spec.name, claim.txid, claim.revision, lock=True)
        if outcome := outcome_if_ended(row, claim):
            return outcome
        _check_epoch(row, claim, epoch)
        why, is_given_up = str(cause), isinstance(cause, NotRevisable)
        # A retry cannot help a transaction that is not revisable.
        halted_at = func.clock_timestamp() if is_given_up else row.halted_at
        code = {"code": (NotRevisable if is_given_up else Refused).code}
        move(conn, row, State.ABORTED, who=row.run_id, why=why, detail=code, reason=why, halted_at=halted_at)
    if is_given_up:
        return NotRevisable(why)
    return Refused(f"{spec.name}: {row} is aborted: {clause(why)}; the previous result remains")


def _check_epoch(row: Transaction, claim: Claim, epoch: int) -> None:
    """Raise Fenced if another epoch has started, to which nothing that was checked so far applies."""
    if row.epoch != epoch:
        raise Fenced(f"{row.pipeline}: {claim}: run {row.run_id} has taken it over (epoch {row.epoch})")


@dataclass(frozen=True, kw_only=True)
class _Scope:
    """The sinks that a revision treats specially. It starts again if they differ under the commit lock."""

    repaired: tuple[str, ...]
    """If there are any, the revision is a repair, and leaves the other sinks as they are."""
    excluded: set[str]
    skipped: tuple[str, ...]
    awaited: frozenset[str]
    """The sinks that have destinations."""

    @classmethod
    def of(cls, conn: Connection, spec: Pipeline, state: PipelineState, row: Transaction) -> _Scope:
        repaired = _check_replaceable(conn, spec, state, row)
        excluded = sink_gaps.excluded_by(conn, spec, state, row)
        skipped = sink_gaps.skipped_sinks(conn, spec, state, row.txid) if excluded and not repaired else ()
        awaited = exchanged.sinks_with_destinations(conn, spec.name)
        if awaited and steps.behind(conn, state):
            raise _Restart
        return cls(repaired=repaired, excluded=excluded, skipped=skipped, awaited=awaited)

    def check(self, conn: Connection, spec: Pipeline, state: PipelineState, row: Transaction) -> None:
        if (
            _check_replaceable(conn, spec, state, row) != self.repaired
            or (not self.repaired and sink_gaps.excluded_by(conn, spec, state, row) != self.excluded)
            or exchanged.sinks_with_destinations(conn, spec.name) != self.awaited
            or (self.awaited and steps.behind(conn, state))
        ):
            raise _Restart


def _exchange(
    conn: Connection, spec: Pipeline, claim: Claim, epoch: int, hooks: Sequence[CommitHook], batch: Exchange | None
) -> Committed:
    """Commit the revision in one database transaction. Raises Failed if it cannot be applied."""
    started = time.monotonic()
    # Keys and committers' tables are shared between transactions, and a delivery would restart the other exchange.
    if batch or spec.committers or any(sink.destinations or not sink.is_view for sink in sinks_of(spec)):
        lock_rows(conn, spec.name)
    else:
        lock_rows_of(conn, spec.name, claim.txid)
    row = read_transaction(conn, spec.name, claim.txid, claim.revision)
    if outcome := outcome_if_ended(row, claim):
        return outcome
    _check_epoch(row, claim, epoch)
    state = read_line(conn, spec.name)
    assert state is not None, "a foreign key holds each transaction to its pipeline"
    scope, commit = _Scope.of(conn, spec, state, row), Commit(conn=conn, state=state, row=row)
    replaced = _replace_deltas(commit, spec, scope, hooks, batch)

    commit = _locked(commit, spec, claim, scope, hooks)
    if batch:
        batch.check(commit)
    _merge(commit, spec, replaced, hooks)
    for hook in () if scope.repaired else hooks:
        hook.before_decision(commit)
    check_constraints(conn, spec)
    decide(commit, hooks, started, "replays and releases commit as soon as they are prepared")
    original = read_transaction(conn, spec.name, row.txid, lock=True)
    if original.state == State.VOIDED:
        why = f"revision {row.revision} is committed"
        move(conn, original, State.COMMITTED, who=row.run_id, why=why, committed_at=func.clock_timestamp())
    if scope.repaired:
        announce(commit, {})
    else:
        _record(replace(commit, original=original), spec, hooks)
    if batch:
        batch.record(commit, hooks)
    notify(conn, spec.name)
    is_complete = not (scope.awaited or record_erasures.awaits_only_delivery(conn, spec.name))
    others = batch.txids if batch else []
    together = f" together with the replay of {spans(others)}" if others else ""
    return Committed((row.txid, *others), f"{row}: committed{together}, {_describe(spec, row, scope)}", is_complete)


def _replace_deltas(
    commit: Commit, spec: Pipeline, scope: _Scope, hooks: Sequence[CommitHook], batch: Exchange | None
) -> _Replaced:
    conn, row, replaced = commit.conn, commit.row, _Replaced()
    for hook in hooks:
        hook.begin(commit)
    for sink, delta in deltas(conn, spec, commit.state, row):
        if scope.repaired:
            if sink.name in scope.repaired:
                commit.applied[sink.name] = repair.apply(conn, row, sink, delta) | measured(conn, row, sink, delta)
            continue
        for hook in () if sink.name in scope.skipped else hooks:
            delta = hook.prepare(commit, sink, delta)
        with progress_step(f"replacing the rows of sink {sink.name!r}"), failing(spec, sink.name):
            for hook in hooks:
                hook.before_write(commit, sink, delta)
            if sink.name in scope.skipped:
                continue
            delta = batch.stage(conn, sink, delta) if batch else delta
            replaced.append((sink, delta, sink.replace(conn, delta, commit.state.head)))
            if batch:
                batch.replace(conn, sink, delta)
    return replaced


def _locked(commit: Commit, spec: Pipeline, claim: Claim, scope: _Scope, hooks: Sequence[CommitHook]) -> Commit:
    """Take the commit lock, check everything again, and return the commit with the current state."""
    conn = commit.conn
    with progress_step("waiting for the commit lock"):
        state = lock_pipeline(conn, spec.name)
    assert state is not None, "a foreign key holds each transaction to its pipeline"
    row = read_transaction(conn, spec.name, claim.txid, claim.revision, lock=True)
    _check_epoch(row, claim, commit.row.epoch)
    if outcome_if_ended(row, claim):
        raise Fenced(f"{spec.name}: {claim}: it is already {row.state}; nothing was changed")
    check_ready(spec, row, claim)
    if not all(hook.is_ready(row) for hook in hooks):
        raise Fenced(f"{spec.name}: {claim}: it changed while its files were checked; nothing was changed")
    check_meaning(row, merge_rules.find_difference(conn, spec))
    scope.check(conn, spec, state, row)
    for hook in hooks:
        if refusal := hook.refusal(state):
            raise refusal
    return replace(commit, state=state, row=row)


def _merge(commit: Commit, spec: Pipeline, replaced: _Replaced, hooks: Sequence[CommitHook]) -> None:
    conn, row = commit.conn, commit.row
    for sink, delta, touched in replaced:
        with (
            progress_step(f"merging sink {sink.name!r}"),
            failing(spec, sink.name),
            updating_totals(conn, spec, row, sink, delta, commit.applied, touched),
        ):
            for hook in hooks:
                hook.before_merge(commit, sink, delta, touched)
            refold = partial(sink.refold, conn, delta, touched, commit.state.head)
            commit.applied[sink.name] = counting_writes(conn, sink, refold) | measured(conn, row, sink, delta)
        for hook in hooks:
            hook.after_merge(commit, sink)


def _record(commit: Commit, spec: Pipeline, hooks: Sequence[CommitHook]) -> None:
    conn, row = commit.conn, commit.row
    for hook in hooks:
        hook.record(commit)
    if not row.is_release and record_erasures.mark_replayed(conn, spec.name, row.txid):
        replays.dequeue_erasure(conn, spec.name, row.txid)
        sink_gaps.record_missed(conn, spec, commit.state, row)


def _describe(spec: Pipeline, row: Transaction, scope: _Scope) -> str:
    if scope.repaired:
        return f"as a repair of {', '.join(scope.repaired)} only"
    effect = {
        RevisionKind.REPLAY: "replacing the previous result",
        RevisionKind.DATED_REPLAY: "replacing the results of the period's records",
        RevisionKind.RELEASE: f"with {counted(row.records or 0, 'released dead letter')}",
        RevisionKind.ERASURE: "removing the erased records",
    }[row.kind]
    return f"{effect}; {sink_gaps.describe_skipped(spec, scope.skipped)}" if scope.skipped else effect


def _check_replaceable(conn: Connection, spec: Pipeline, state: PipelineState, row: Transaction) -> tuple[str, ...]:
    """Failed where the older deltas are merged into a base or have expired, or are those of a newer revision, and where
    a release, which may have been begun with another spec, cannot be added to them.

    Returns the sinks that the revision is limited to if it is a repair.
    """
    repaired: tuple[str, ...] = ()
    try:
        eligibility = Eligibility(conn, spec, state, periods=row.periods)
        if row.is_release:
            eligibility.check_adding(row.txid)
        else:
            eligibility.check_commit(row.txid)
            repaired = eligibility.repairs(row.txid)
            if repaired and row.is_partial:
                raise NotRevisable(f"{spec.name}: {row}: a committer or destination is no longer revisable")
    except NotRevisable as error:
        raise Failed from error
    newer = newest_applied(conn, spec.name, row.txid)
    if newer is not None and newer > row.revision:
        raise Failed from NotRevisable(
            f"{row.pipeline}: {row}: revision {newer} is already committed, and its result remains"
        )
    return repaired
