"""commit: prepared transactions take effect in txid order, each once, in all sinks together."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC

from sqlalchemy import Connection, func
from sqlalchemy.exc import DBAPIError

from ratchet.errors import (
    Fenced,
    IllegalMove,
    LedgerUnreachable,
    NotRevisable,
    OtherCode,
    RatchetError,
    Refused,
)
from ratchet.ledger import destination_gaps, row_chunks, steps, writers
from ratchet.ledger.connection import Ledger
from ratchet.ledger.database.prebuilt import NOW
from ratchet.ledger.rows import DestinationRow, Transaction
from ratchet.ledger.rows import PipelineState as Line
from ratchet.ledger.states import State
from ratchet.ledger.transactions import (
    lock_pipeline,
    move,
    move_head,
    read_transaction,
)
from ratchet.ledger.work import Claim, clause, turn_of
from ratchet.logs import get_logger, progress_step
from ratchet.protocol import orphans, owners
from ratchet.protocol.failures import commit_failed, first_line
from ratchet.protocol.gates import is_passed, judge
from ratchet.protocol.halts import why_stopped
from ratchet.protocol.hooks import AfterCommit, Commit, CommitHook, Committed
from ratchet.protocol.merging import Failed, check_constraints, deltas, failing, updating_totals
from ratchet.protocol.turns import waits_for
from ratchet.protocol.votes import read_votes
from ratchet.sinks import stage
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.row_counts import merge_load
from ratchet.sinks.schema import merge_rules
from ratchet.spec.pipeline import Pipeline


@dataclass(frozen=True)
class Waits:
    """It is not the transaction's turn; the message says what stands before it."""

    message: str


@dataclass(frozen=True)
class Advanced:
    """How far the head went: the txids committed, in order, and the member at which the group ended.

    That one `failed`, has `leftovers` to be removed before the head may pass it, or has to wait for a destination that
    is `behind`; none of these where there is nothing more to be committed now.
    """

    committed: tuple[int, ...]
    failed: int | None = None
    why: str | None = None
    leftovers: Transaction | None = None
    behind: DestinationRow | None = None


Apply = Callable[[Ledger, Pipeline, Claim, int, Sequence[CommitHook]], Committed | Waits | RatchetError]
"""Steps 3 to 7 for an epoch: `commit_in_turn`, or their equivalent for a revision."""


def commit(
    ledger: Ledger,
    spec: Pipeline,
    claim: Claim,
    *,
    apply: Apply,
    hooks: Sequence[CommitHook],
    after: Sequence[AfterCommit],
) -> Committed | Waits:
    """Commit the claim's transaction if it is its turn, and the prepared ones right behind it; or its revision.

    1. Look at the state: what is committed already is success, whoever did it. What was prepared with other code than
       this process has is left alone.
    2. Ask the gates, once an epoch; a no aborts the transaction.
    3. Take the pipeline's lock: the commit lock. Look at the state again. A revision, which waits for no turn, has put
       its rows in place of the older ones before, under a lock of their own.
    4. Else see whether the transaction has its turn: txid = head + 1, and the line is not paused before it.
    5. For it and each prepared successor that has passed its gates: in a savepoint, fold its rows into the state of
       every sink that has one, call the hooks, move it to COMMITTED, move the head. Voided ones are passed over.
       The first that fails is undone and ends the group. So does one under whose txid rows stand that no vote names:
       then the lock is released, they are removed, and this begins once more. A pause ends it too.
    6. Where the transaction itself failed, abort it with its reason.
    7. Commit all that as one database transaction. Before this instant nobody sees anything of it, after it
       everybody sees all of it.
    8. Have the hooks deliver what is committed to the destinations of the sinks.
    9. Discard what is left of finished epochs, where this one has had others or stages; the maintenance finds the rest.
       Then run the `after` hooks.

    Nothing is committed while a destination lacks what was committed before, unless it may lag: it is
    brought there first.

    Raises Refused when the transaction is or becomes ABORTED, NotRevisable when a revision cannot be applied, both
    with the reason; OtherCode; CommitFailed when PostgreSQL refuses, and the history has it; LedgerUnreachable when the
    outcome is unknown: call again, step 1 resolves it. Where a destination cannot take it, what is committed stays so,
    and DestinationUnreachable, DestinationRefused or MarkMoved is raised.
    """
    try:
        outcome, has_left = _commit(ledger, spec, claim, apply, hooks)
    except DBAPIError as error:
        raise commit_failed(ledger, spec, claim, error) from error
    try:
        # Step 8
        sent = _deliver(hooks) if isinstance(outcome, Committed) and not outcome.is_complete else []
    finally:
        # Step 9
        if has_left:
            with suppress(LedgerUnreachable, DBAPIError):
                # What is committed is committed; whoever comes next discards.
                orphans.discard_finished(ledger, spec.name)
    if isinstance(outcome, Committed):
        sent += [summary for hook in after for summary in hook(ledger, spec, claim, outcome)]
    return replace(outcome, message="; ".join((outcome.message, *sent)))


def _commit(
    ledger: Ledger, spec: Pipeline, claim: Claim, apply: Apply, hooks: Sequence[CommitHook]
) -> tuple[Committed | Waits, bool]:
    """(what has come of it, whether there may be something left of its epochs)."""
    # Step 1
    with ledger.begin() as conn:
        row = read_transaction(conn, spec.name, claim.txid, claim.revision)
    if row.state == State.OPEN and row.revision:
        with ledger.begin() as conn:
            row = read_transaction(conn, spec.name, claim.txid, claim.revision, lock=True)
            halved = give_up_half(conn, row, claim) if row.state == State.OPEN else None
        if halved:
            raise halved
    ended = outcome_if_ended(row, claim)
    if ended:
        return ended, False
    _check_code(spec, row)
    # Step 2
    judge(ledger, spec, row)
    outcome = apply(ledger, spec, claim, row.epoch, hooks)
    if isinstance(outcome, RatchetError):
        raise outcome
    return outcome, row.epoch > 1 or any(stage.is_staged(sink, row) for sink in sinks_of(spec))


def commit_in_turn(
    ledger: Ledger, spec: Pipeline, claim: Claim, epoch: int, hooks: Sequence[CommitHook]
) -> Committed | Waits | Refused:
    """Steps 3 to 7 of a load. It may commit a later epoch than `epoch`, if that has passed the gates too."""
    done: tuple[int, ...] = ()
    while True:
        for hook in hooks:
            hook.before_lock()
        with ledger.begin() as conn:
            # Step 3
            with progress_step("waiting for the commit lock"):
                line = lock_pipeline(conn, spec.name)
            assert line is not None, "a foreign key holds each transaction to its pipeline"
            row = read_transaction(conn, spec.name, claim.txid, lock=True)
            ended = outcome_if_ended(row, claim)
            if ended and not done:
                return ended
            if not ended:
                check_ready(spec, row, claim)
                # Step 4
                waiting = waits_for(conn, line, row.txid)
                if waiting:
                    return Waits(f"{claim}: prepared; {waiting}")
                if not all(hook.is_ready(row) for hook in hooks):
                    # Its turn has come since the check.
                    continue
            # Step 5
            advanced = advance(conn, spec, line, row, hooks)
        # Step 7 was the end of the block.
        done += advanced.committed
        if advanced.behind is not None:
            catch_up(hooks)
        elif advanced.leftovers is not None:
            with progress_step("deleting the rows of failed attempts"):
                orphans.clear(ledger, advanced.leftovers)
        else:
            return _say(replace(advanced, committed=done), row)


def _deliver(hooks: Sequence[CommitHook]) -> list[str]:
    return [summary for hook in hooks for summary in hook.deliver()]


def catch_up(hooks: Sequence[CommitHook]) -> None:
    """Deliver the earlier commits that a destination lacks, so that the next one can follow."""
    for summary in _deliver(hooks):
        get_logger().info(summary)


def _check_code(spec: Pipeline, row: Transaction) -> None:
    """OtherCode where a transaction was prepared with another spec, or other code, than this process has."""
    if row.code_hash != spec.code_hash:
        raise OtherCode(
            f"{row.pipeline}: {row} was prepared with code version {row.code_hash}, but this process has "
            f"{spec.code_hash}. Nothing was changed. The next run will reprocess it with the deployed code"
        )


def check_meaning(row: Transaction, other: str | None) -> None:
    """OtherCode where a table folds otherwise, since a migration, than the spec with which the row was prepared."""
    if other:
        raise OtherCode(f"{row.pipeline}: {row}: after a migration, {other}; nothing was changed")


def check_ready(spec: Pipeline, row: Transaction, claim: Claim) -> None:
    """Raise unless a PREPARED transaction is still what step 1 and the gates have seen."""
    _check_code(spec, row)
    if not is_passed(spec, row):
        raise Fenced(
            f"{spec.name}: {claim}: run {row.run_id} has restarted it as epoch {row.epoch}, which has not passed the "
            "gates yet"
        )
    if row.halted_at is not None:
        # Its claim ended, and with it the tries, before its last slice voted; or its commits failed too often.
        raise Refused(why_stopped(row))


def advance(
    conn: Connection, spec: Pipeline, line: Line, by: Transaction | None, hooks: Sequence[CommitHook]
) -> Advanced:
    """Move the head over voided transactions and over those that can be committed now, up to where the line is paused.

    The caller holds the lock.
    `by` is the transaction whose commit this is, read and locked by the caller: if it fails it is aborted. Another that
    fails is left to its own commit, and what came before it stays. One that was prepared with other code ends the group
    and waits for a begin. One that has leftovers ends it and is told: whoever meets it releases the lock, removes them,
    and comes again. So does a destination that lacks what was committed before: it is brought there without the lock.
    Only the epochs for which all hooks are ready are committed.
    """
    head = line.head
    done: list[int] = []
    other = merge_rules.find_difference(conn, spec)
    refusal = next(filter(None, (hook.refusal(line) for hook in hooks)), None)
    if by is not None and by.state == State.PREPARED:
        check_meaning(by, other)
        if refusal:
            raise refusal
    while head < line.last_txid and not line.is_paused_before(turn_of(head)):
        is_own = by is not None and by.txid == turn_of(head)
        row = by if by is not None and is_own else read_transaction(conn, spec.name, turn_of(head), lock=True)
        is_ready = row.state == State.PREPARED and row.halted_at is None and row.code_hash == spec.code_hash
        is_ready = is_ready and refusal is None and all(hook.is_ready(row) for hook in hooks)
        if row.state != State.VOIDED and not (is_ready and other is None and is_passed(spec, row)):
            break
        if orphans.of_transaction(conn, row):
            return Advanced(tuple(done), leftovers=row)
        lacking = None if done or row.state == State.VOIDED else steps.behind(conn, line)
        if lacking:
            return Advanced((), behind=lacking)
        if row.state == State.PREPARED:
            try:
                with conn.begin_nested():
                    _commit_one(Commit(conn=conn, state=line, row=row), spec, by, hooks)
            except Failed as failure:
                why = str(failure.__cause__)
                if is_own:
                    # Step 6
                    move(conn, row, State.ABORTED, who=row.run_id, why=why, detail=failure.detail, reason=why)
                return Advanced(tuple(done), row.txid, why)
            except DBAPIError as error:
                # What PostgreSQL cannot do now for another's commit must not undo this one.
                if error.connection_invalidated or is_own:
                    raise
                return Advanced(tuple(done), row.txid, first_line(error, spec))
            done.append(row.txid)
        move_head(conn, spec.name, head)
        head += 1
    return Advanced(tuple(done))


def move_on(ledger: Ledger, spec: Pipeline, hooks: Sequence[CommitHook]) -> Advanced:
    """Move the head as far as it goes without anybody's commit: over voids, and what is prepared right behind them."""
    done: tuple[int, ...] = ()
    has_begun = False
    while True:
        with ledger.begin() as conn:
            line = lock_pipeline(conn, spec.name)
            if line is None or not (has_begun or is_voided(conn, line)):
                return Advanced(done)
            has_begun = True
            advanced = advance(conn, spec, line, None, hooks)
        done += advanced.committed
        if advanced.leftovers is None:
            return replace(advanced, committed=done)
        orphans.clear(ledger, advanced.leftovers)


def is_voided(conn: Connection, line: Line) -> bool:
    """Whether the transaction whose turn it is was voided, so that the head only has to be moved."""
    if not line.in_flight or line.is_paused_before(line.turn):
        return False
    return read_transaction(conn, line.pipeline, line.turn).state == State.VOIDED


def _say(advanced: Advanced, row: Transaction) -> Committed | Refused:
    if advanced.failed == row.txid:
        return Refused(
            f"{row.pipeline}: transaction {row.txid} is aborted: {clause(advanced.why)}. Correct the cause; the next "
            "run will retry it"
        )
    others = advanced.committed[1:]
    noun = "transaction" if len(others) == 1 else "transactions"
    with_it = f" together with {noun} {', '.join(map(str, others))}" if others else ""
    after = (
        f"; transaction {advanced.failed} could not be committed with it, and its own run will retry: {advanced.why}"
        if advanced.failed
        else ""
    )
    return Committed(advanced.committed, f"transaction {row.txid}: committed{with_it}{after}")


def outcome_if_ended(row: Transaction, claim: Claim) -> Committed | None:
    """What there is to say of a transaction that is not PREPARED; None if it is."""
    where = f"{row.pipeline}: {claim}"
    match row.state:
        case State.COMMITTED:
            assert row.committed_at is not None, "the move to COMMITTED has set it"
            return Committed((), f"{claim}: already committed at {row.committed_at.astimezone(UTC):%H:%M:%S} UTC")
        case State.VOIDED:
            return Committed((), f"{claim}: voided, so there is nothing to commit: {row.reason}")
        case State.ABORTED:
            again = "the previous result remains" if row.revision else "the next run will retry it"
            raise Refused(f"{where} is aborted: {clause(row.reason)}; {again}")
        case State.OPEN if row.epoch != claim.epoch or row.claim != claim.number:
            raise Fenced(f"{where}: run {row.run_id} has taken it over (epoch {row.epoch})")
        case State.OPEN:
            raise IllegalMove(f"{where} is OPEN: not all slices have been processed. Clear the whole run")
        case State.PREPARED:
            return None


def give_up_half(conn: Connection, row: Transaction, claim: Claim) -> NotRevisable | None:
    """A revision of which only some tasks were cleared is given up: nobody asked for the whole of it.

    None if the row is no unfinished revision of this claim; the caller holds its lock.
    """
    unfinished = row.state in (State.OPEN, State.PREPARED)
    if not row.revision or not unfinished or (row.epoch, row.claim) != (claim.epoch, claim.number):
        return None
    why = "only some tasks of a committed run were cleared"
    code = {"code": NotRevisable.code}
    move(conn, row, State.ABORTED, who=row.run_id, why=why, detail=code, reason=why, halted_at=func.clock_timestamp())
    return NotRevisable(
        f"{row.pipeline}: {claim}: {clause(why)}; the previous result remains. Clear the whole run to replay it"
    )


def _commit_one(commit: Commit, spec: Pipeline, by: Transaction | None, hooks: Sequence[CommitHook]) -> None:
    """Fold and decide one transaction; Failed when its data cannot be applied."""
    together = "after the preceding transaction was voided" if by is None else f"together with transaction {by.txid}"
    started = time.monotonic()
    conn, row = commit.conn, commit.row
    for hook in hooks:
        hook.begin(commit)
    for sink, of in deltas(conn, spec, commit.state, row):
        for hook in hooks:
            of = hook.prepare(commit, sink, of)
        with (
            progress_step(f"merging sink {sink.name!r}"),
            failing(spec, sink.name),
            updating_totals(conn, spec, row, sink, of, commit.applied),
        ):
            for hook in hooks:
                hook.before_write(commit, sink, of)
            commit.applied[sink.name] = merge_load(conn, sink, of)
        for hook in hooks:
            hook.after_merge(commit, sink)
    for hook in hooks:
        hook.before_decision(commit)
    check_constraints(conn, spec)
    decide(commit, hooks, started, "next in commit order" if by is not None and row.txid == by.txid else together)
    for hook in hooks:
        hook.record(commit)


def decide(commit: Commit, hooks: Sequence[CommitHook], started: float, why: str) -> None:
    """Mark the row COMMITTED, record the commit for delivery, and drop the registrations of its writers."""
    conn, row, applied = commit.conn, commit.row, commit.applied
    tables = writers.forget_all(conn, row)
    for hook in hooks:
        hook.settle_writers(commit, tables)
    if row.revision:
        votes = read_votes(conn, row.pipeline, row.txid, row.epoch)
        voted = [writer for _, _, sinks in votes for name in applied.keys() & sinks for writer in sinks[name].writers]
        replaced = () if row.is_release else applied.keys()
        row_chunks.discard_replaced(conn, row.pipeline, row.txid, row.revision, replaced, voted)
    if steps.record(conn, row):
        destination_gaps.extend_backlogs(conn, row, applied)
    detail = {"applied": applied, "seconds": round(time.monotonic() - started, 4), **commit.details}
    values = {"applied": applied, **({"owners": owners.remaining(conn, row)} if row.is_partial else {})}
    move(conn, row, State.COMMITTED, who=row.run_id, why=why, detail=detail, committed_at=NOW, **values)
