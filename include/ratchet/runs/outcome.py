"""Ends a request, and describes it for the task log and the run note."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import chain

from sqlalchemy import Connection, func, or_, select

from ratchet.features.corrections.eligibility import Eligibility
from ratchet.features.times.time_ranges import has_range
from ratchet.ledger import requests
from ratchet.ledger.connection import Ledger
from ratchet.ledger.requests import Request, among, within
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import events, transactions
from ratchet.ledger.states import State
from ratchet.ledger.times.time_range import Period
from ratchet.ledger.transactions import lock_pipeline, read_line, read_transaction
from ratchet.ledger.work import Run, clause
from ratchet.protocol import claims
from ratchet.protocol.failures import coded, last_code, last_error
from ratchet.runs import unloaded
from ratchet.runs.attribution import attribute
from ratchet.runs.changes import describe_replays, describe_rows, describe_same_code, describe_span, replays_since
from ratchet.runs.coverage import Coverage, Status, coverage_of
from ratchet.runs.effects import combined_changes
from ratchet.runs.problems import problems
from ratchet.runs.retries import describe_retry
from ratchet.spec.pipeline import Pipeline
from ratchet.status import gaps
from ratchet.status.change_text import describe_changes
from ratchet.status.figures import describe_counts, describe_loads, describe_release, figures_of
from ratchet.status.lookups import lookup_warning
from ratchet.values.spans import spans

_TITLES = {
    "backfill": "Backfill",
    "dates": "Replay",
    "clear": "Cleared run",
    "queue": "Queued replays",
    "load": "Load of a backlog",
    "target": "Load",
}


@dataclass(frozen=True)
class Outcome:
    succeeded: bool
    lines: tuple[str, ...]


def finish(
    ledger: Ledger,
    spec: Pipeline,
    run: Run,
    request: Request,
    failure: str | None = None,
    requested: Period | None = None,
) -> Outcome:
    """End the run's claims, and decide from the ledger whether its request is done.

    `failure` is a task's failure. `requested` is the period of the whole Backfill, of which a run has only a part.
    """
    requested = requested if request.kind == "backfill" else request.period
    with ledger.begin() as conn:
        # The lock keeps a task that has outlived the run from taking another claim.
        state = lock_pipeline(conn, spec.name)
        request = requests.change(conn, request, ended_at=func.clock_timestamp())
        is_ahead = False
        for held in sorted(claims.held_by(conn, spec.name, run), key=lambda row: row.opened_at):
            row = read_transaction(conn, spec.name, held.txid, held.revision, lock=True)
            if row.clear_number != run.clear_number:
                continue
            if not row.claim_ended:
                why = last_error(conn, row) or request.failure or failure or "the run ended"
                is_blameless = is_ahead and row.state != State.ABORTED
                claims.end(conn, spec, row, who=str(run), why=claims.STARTED_AHEAD if is_blameless else why)
            awaits_turn = state and row.state == State.PREPARED and row.txid > state.turn
            is_ahead = is_ahead or not awaits_turn
    with ledger.snapshot() as conn:
        cause = request.failure or (failure and _sentence(failure))
        coverage, reasons = Coverage({}), [*filter(None, [cause]), "The pipeline is no longer in the ledger."]
        if state := read_line(conn, spec.name):
            coverage = coverage_of(conn, spec, state, request)
            reasons = list(problems(conn, spec, state, replace(request, failure=cause), coverage))
        replayed = _replays(conn, spec, request, coverage, requested)
        success = "complete for the records already loaded" if unloaded.is_skipped(request) else "complete"
        title = f"{_title(spec, request)}: {'failed' if reasons else success}."
        wrong = (f"WARNING: {each.describe()}." for each in gaps.of_spec(conn, spec) if each.wrong)
        lines = (title, *reasons, *wrong, *request.notes, *replayed, *_loads(conn, spec, request))
        lines += tuple(_earlier_warnings(conn, request))
        lines += () if spec.time_column else tuple(_clock(spec, request))
    claims.settle(ledger, spec, run, succeeded=not reasons, reason=reasons[0] if reasons else None)
    return Outcome(not reasons, lines)


def preview(conn: Connection, spec: Pipeline, request: Request) -> list[str]:
    """Describe the transactions that a request covers."""
    covered = describe_span(conn, spec, request.txids) if request.txids else "no committed transaction"
    lines = [f"{_title(spec, request)} covers {covered}.", *_clock(spec, request)]
    if request.txids and (state := read_line(conn, spec.name)):
        lines.append(f"Rows of these transactions before the replay: {describe_rows(conn, spec, request.txids)}.")
        lines += [f"{warning}." for warning in lookup_warning(spec)]
        if refusals := Eligibility(conn, spec, state, periods=request.selected).refusals(request.txids):
            lines.append(f"Not replayable: {spans(refusals)} ({clause(refusals[min(refusals)].message)}).")
    return [*lines, *request.notes, *filter(None, [request.failure])]


def describe_commit(ledger: Ledger, spec: Pipeline, row: Transaction) -> list[str]:
    """Describe the transaction of a run without a request."""
    if row.state != State.COMMITTED:
        return []
    if not row.revision:
        return list(figures_of(row))
    if row.is_release:
        return [*describe_release(row), *describe_changes(combined_changes(spec, [row])), *describe_counts([row])]
    with ledger.snapshot() as conn:
        revisions = replays_since(conn, spec.name, [row.txid], row.opened_at)
        return describe_replays(conn, spec, attribute(conn, spec, revisions), row.opened_at)


def transform_warnings(conn: Connection, pipeline: str, txid: int, revision: int) -> list[str]:
    """Return the distinct warnings of the votes in a transaction's latest epoch."""
    return _warnings(conn, pipeline, [(txid, revision)])[0]


def _warnings(conn: Connection, pipeline: str, commits: Sequence[tuple[int, int]]) -> list[list[str]]:
    c, votes = events.c, defaultdict[tuple[int, int], list[tuple[int, list[str] | None]]](list)
    is_vote = c.pipeline == pipeline, within(c.txid, [txid for txid, _ in commits]), c.move == "vote"
    query = select(c.txid, c.revision, c.epoch, c.detail["warnings"]).where(*is_vote).order_by(c.seq)
    for txid, revision, epoch, warnings in conn.execute(query):
        votes[txid, revision].append((epoch, warnings))
    return [
        list(dict.fromkeys(each for epoch, warnings in own if epoch == own[-1][0] for each in warnings or ()))
        for own in (votes[commit] for commit in commits)
    ]


def describe_failure(ledger: Ledger, row: Transaction, reason: str) -> list[str]:
    """Give the cause and the next step for a failed run without a request, after its claim has ended."""
    with ledger.snapshot() as conn:
        current = read_transaction(conn, row.pipeline, row.txid, row.revision)
        retry = describe_retry(conn, current)
        cause = coded(clause(reason), last_code(conn, current))
    if retry is None:
        return [_sentence(cause)]
    # A halt's message includes its cause, and may begin with the pipeline's name.
    if current.halted_at and clause(current.reason) in retry:
        return [f"{clause(retry)}."]
    return [_sentence(cause), f"Next: {clause(retry)}."]


def _sentence(text: str) -> str:
    return f"{clause(text[0].upper() + text[1:])}."


def own_commits(conn: Connection, request: Request) -> list[tuple[int, int]]:
    """Return the txid and revision of everything that the request's own run has committed."""
    c = transactions.c
    query = select(c.txid, c.revision).where(
        c.pipeline == request.pipeline,
        or_(among(c.txid, request.txids), c.txid > request.head),
        c.txid >= min([*request.txids, request.head]),
        c.run_id == request.run_id,
        c.committed_at >= request.since if request.since else c.clear_number == request.clear_number,
        c.state == State.COMMITTED,
    )
    return [(txid, revision) for txid, revision in conn.execute(query)]


def _earlier_warnings(conn: Connection, request: Request) -> list[str]:
    """Return the warnings of the run's votes, except those of its last commit, which its summary has anyway."""
    if len(commits := sorted(own_commits(conn, request))) < 2:
        return []
    *earlier, last = _warnings(conn, request.pipeline, commits)
    return [f"WARNING: {each}" for each in dict.fromkeys(chain.from_iterable(earlier)) if each not in last]


def _title(spec: Pipeline, request: Request) -> str:
    return _TITLES[request.kind] + (f" of {request.period.describe(spec.timezone)}" if request.period else "")


def _clock(spec: Pipeline, request: Request) -> list[str]:
    if request.period and spec.time_column:
        return [f"The dates select records by the column {spec.time_column}."]
    other = f"the column {spec.close.column}" if spec.close else "a time in the data"
    return [f"The dates select records by Kafka timestamp, not by {other}."] if request.period else []


def replays_start(conn: Connection, request: Request) -> datetime | None:
    """Return the time from which committed replays belong to a request, or None if it has none."""
    if not request.txids or request.since:
        return request.since if request.txids else None
    own = (read_transaction(conn, request.pipeline, *commit) for commit in own_commits(conn, request))
    return min((row.opened_at for row in own), default=None)


def _replays(
    conn: Connection, spec: Pipeline, request: Request, coverage: Coverage, requested: Period | None
) -> list[str]:
    lines, own = list[str](), own_commits(conn, request)
    replayed, is_erasure = set[int](), False
    if since := replays_start(conn, request):
        revisions = replays_since(conn, spec.name, request.txids, since)
        part = attribute(conn, spec, revisions, request)
        replayed = {row.txid for row in part.revisions}
        is_erasure = bool(revisions) and all(row.is_erasure for row in revisions)
        lines += describe_same_code(conn, spec, [row.txid for row in revisions], since) if request.period else []
        lines += describe_replays(conn, spec, part, since, requested)
    if done := set(coverage.having(Status.DONE)).intersection(request.txids):
        by_others = done - {txid for txid, _ in own}
        overlap = ", so the counts above overlap with theirs" if by_others & replayed else ""
        shared = f" Other runs processed {spans(by_others)}{overlap}." if by_others else ""
        lines.append(("An erasure runs no code." if is_erasure else f"Code version: {spec.code_hash}.") + shared)
    if kept := coverage.having(Status.UNAFFECTED):
        lines.append(f"Kept {spans(kept)}, which came from the current code version and cannot be replayed.")
    return lines


def describe_own_loads(conn: Connection, request: Request, txids: Sequence[int]) -> list[str]:
    """Add up the committed loads among `txids` that the request's run has processed, and name the others."""
    c = transactions.c
    query = select(c.txid, c.run_id).where(c.pipeline == request.pipeline, among(c.txid, txids), c.revision == 0)
    loads = conn.execute(query.where(c.state == State.COMMITTED)).all()
    others = [txid for txid, run_id in loads if run_id != request.run_id]
    lines = describe_loads(conn, request.pipeline, [txid for txid, run_id in loads if run_id == request.run_id])
    return [*lines, f"Other runs loaded {spans(others)}."] if others else lines


def _loads(conn: Connection, spec: Pipeline, request: Request) -> list[str]:
    lines: list[str] = []
    state = read_line(conn, spec.name)
    c, last = transactions.c, min(request.until_txid, state.head if state else 0)
    originals = select(c.txid).where(c.pipeline == spec.name, c.revision == 0).order_by(c.txid)
    new = c.txid.between(request.head + 1, last)
    loaded = conn.execute(originals.where(new, c.state == State.COMMITTED)).scalars().all()
    voided: Sequence[int] = ()
    if request.period_start:
        may_overlap = new | (~has_range(spec) & (c.txn_time >= request.period_start))
        voided = conn.execute(originals.where(may_overlap, c.state == State.VOIDED)).scalars().all()
    if voided:
        lines.append(f"Voided or accepted as lost, and possibly from this period: {spans(voided)}.")
    if loaded and (request.kind == "backfill" or request.is_load):
        lines += describe_own_loads(conn, request, loaded)
    elif request.period and not (request.txids or request.failure or request.notes or voided):
        lines.append("No transaction has records from this period, so nothing was replayed.")
    return lines
