"""How much of a request is done, what it waits for, and why it cannot succeed."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import islice

from sqlalchemy import Connection, and_, func, select, true

from ratchet.ledger import schema, steps
from ratchet.ledger.requests import Request, among
from ratchet.ledger.rows import Line, Transaction
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import newest_revision, read_line, read_transaction
from ratchet.ledger.work import clause
from ratchet.operate.runs.retries import describe_retry
from ratchet.operate.snapshot.versions import summaries
from ratchet.protocol import replays
from ratchet.protocol.applied import newest_whole
from ratchet.protocol.eligibility import Eligibility, lasting_cause
from ratchet.protocol.halt_report import command_for, why_halted
from ratchet.protocol.pause import why_paused
from ratchet.protocol.time_ranges import overlapping
from ratchet.spec.pipeline import Pipeline
from ratchet.values.spans import spans

_MAX_REASONS = 3


@dataclass(frozen=True)
class Progress:
    """The state of a request in one snapshot."""

    pending: tuple[int, ...] = ()
    """Transactions whose replay is queued or running."""
    is_loading: bool = False
    failed: tuple[int, ...] = ()
    """Transactions that are neither up to date nor pending."""
    blocker: Transaction | None = None
    """Unfinished work that the request depends on."""

    @property
    def has_work(self) -> bool:
        return bool(self.pending) or self.is_loading


def up_to_date(
    conn: Connection, spec: Pipeline, txids: Sequence[int], since: datetime | None, *, with_accepted: bool = False
) -> set[int]:
    """Select the transactions whose result comes from the spec's code, and is not older than `since`.

    The code hash does not cover lookup data or libraries, so an older result is replayed even if its hash is current.
    """
    if since is None:
        results = summaries(conn, spec, txids, with_accepted=with_accepted)
        return {txid for txid, each in results.items() if not each.stale}
    c = transactions.c
    query = (
        select(c.txid, c.revision, c.code_hash, c.decoder_version, c.opened_at)
        .where(c.pipeline == spec.name, among(c.txid, txids), c.state == State.COMMITTED, c.releases.is_(None))
        .order_by(c.revision)
    )
    newest = {row.txid: row for row in conn.execute(query)}
    code, decoder = spec.code_hash, spec.source.corrected_in
    return {
        txid
        for txid, row in newest.items()
        if row.code_hash == code and row.decoder_version >= decoder and row.opened_at >= since
    }


def progress_of(conn: Connection, spec: Pipeline, request: Request) -> Progress:
    line = read_line(conn, spec.name)
    if line is None:
        return Progress(is_loading=not request.is_loaded(0))
    committed = [txid for txid in request.txids if txid <= line.head]
    remaining = sorted(set(committed) - up_to_date(conn, spec, committed, request.since))
    running = replays.running(conn, spec.name, remaining)
    pending = set(replays.queued(conn, spec.name, remaining)) | {row.txid for row in running if row.releases is None}
    blockers = [row for row in running if row.txid in pending]
    is_loading = not request.is_loaded(line.head) and _why_stopped(conn, line) is None
    if is_loading and line.in_flight:
        # This comes first, because the run may hold a prepared transaction that others wait for.
        blockers.insert(0, read_transaction(conn, spec.name, line.turn))
    failed = tuple(txid for txid in remaining if txid not in pending)
    return Progress(tuple(sorted(pending)), is_loading, failed, blockers[0] if blockers else None)


def problems(conn: Connection, spec: Pipeline, request: Request) -> Iterator[str]:
    """Yield each reason why the request's run must not succeed, with its remedy."""
    if request.failure:
        yield request.failure
    line = read_line(conn, spec.name)
    if line is None:
        yield "The pipeline is no longer in the ledger."
        return
    progress = progress_of(conn, spec, request)
    explained: dict[str, int] = {}
    for txid in islice(progress.failed, _MAX_REASONS):
        reason = _why_failed(conn, spec, line, request, txid)
        # Reasons that differ only in their txids and offsets are given once.
        if explained.setdefault(re.sub(r"\d+", "", reason), txid) == txid:
            yield reason
    if others := set(progress.failed) - set(explained.values()):
        yield f"The old rows also remain for {spans(others)}."
    if progress.pending:
        yield (
            f"The replay of {spans(progress.pending)} is unfinished, and later runs continue it automatically. To "
            f"wait for the result, {_rerun(request)}."
        )
    if not request.is_loaded(line.head):
        yield f"Some records are not loaded: {clause(_why_stopped(conn, line) or _next_step(conn, line, request))}."
    if request.period:
        overlap = overlapping(conn, spec, line, request.period, after=request.head)
        if overlap.pruned and line.pruned > request.head and not request.failure:
            yield "Transactions were pruned during this run, so its result is unchecked. Increase keep_history."
        later = sorted({*overlap.committed, *(overlap.unknown if spec.event_time else ())} - set(request.txids))
        earlier = set(later) - up_to_date(conn, spec, later, request.since)
        refusals = Eligibility(conn, spec, line).refusals(sorted(earlier))
        stale = {txid for txid in earlier if txid <= request.until_txid and txid not in refusals}
        if stale := stale | (set(later) - up_to_date(conn, spec, later, None)):
            yield f"Other code or an earlier run loaded {spans(stale)}. Finish any deployment, and {_rerun(request)}."
    yield from _undelivered(conn, spec, request)


def _next_step(conn: Connection, line: Line, request: Request) -> str:
    retry = describe_retry(conn, read_transaction(conn, line.pipeline, line.turn)) if line.in_flight else None
    if retry is None:
        return _rerun(request)
    if request.kind == "load":
        return f"{retry}, and later runs load the rest"
    return f"{retry}. To complete and check the result, {_rerun(request)}"


def _rerun(request: Request) -> str:
    # Airflow never starts a cleared run of a cancelled Backfill, and a task cannot tell whether its own is cancelled.
    return "create a new Backfill of all runs for this date" if request.kind == "backfill" else "clear this whole run"


def _why_stopped(conn: Connection, line: Line) -> str | None:
    """Return why the head cannot advance without an operator."""
    if line.pause and line.is_paused_before(line.turn):
        return why_paused(line.pipeline, line.pause)
    turn = read_transaction(conn, line.pipeline, line.turn) if line.in_flight else None
    return why_halted(turn) if turn and turn.is_unfinished and turn.halted_at else None


def _why_failed(conn: Connection, spec: Pipeline, line: Line, request: Request, txid: int) -> str:
    if refusal := Eligibility(conn, spec, line, selected=request.txids).refusals([txid]).get(txid):
        return f"A replay is not possible: {clause(refusal.message)}."
    if reason := replays.why_given_up(conn, spec.name, txid):
        return f"A replay is not possible: {clause(reason).removeprefix(f'{spec.name}: ')}."
    newest = newest_revision(conn, spec.name, txid)
    if newest.revision and newest.halted_at:
        remedy = "" if lasting_cause(newest.reason or "") else f" After correcting the cause, {_rerun(request)}."
        cause = _unreported(spec, newest.reason or "", request.failure or "")
        return f"The replay of transaction {txid} was given up, and its old rows remain{cause}.{remedy}"
    result = newest_whole(conn, spec.name, txid, State.COMMITTED)
    if result is None:
        command = f"ratchet replay {spec.name} --from {txid} --voided --reason …"
        return f"Transaction {txid} is voided. Load it with `{command}`."
    if txid > request.head or (request.since and result.opened_at >= request.since):
        return (
            f"Transaction {txid} was processed with code version {result.code_hash}, but this task has "
            f"{spec.code_hash}. Finish the deployment, and {_rerun(request)}."
        )
    return f"The replay of transaction {txid} was cancelled, and its old rows remain. To replay it, {_rerun(request)}."


def _unreported(spec: Pipeline, reason: str, failure: str) -> str:
    """Return a suffix with the part of a stored reason that the run's failure does not already state."""
    text, opening, code = clause(reason).removeprefix(f"{spec.name}: ").partition(" (RAT-")
    if " ".join(clause(text).lower().split()) not in " ".join(failure.lower().split()):
        return f": {clause(reason)}"
    return "" if opening in failure else opening + code


def _undelivered(conn: Connection, spec: Pipeline, request: Request) -> Iterator[str]:
    s, t = schema.steps.c, transactions.c
    # The first commit that satisfies the request counts. A later one may still be on its way.
    commits = select(func.min(s.step)).join(
        transactions, and_(t.pipeline == s.pipeline, t.txid == s.txid, t.revision == s.revision)
    )
    replayed = among(s.txid, request.txids) & (t.code_hash == spec.code_hash) & t.releases.is_(None)
    replayed &= t.opened_at >= request.since if request.since else true()
    commits = commits.where(s.pipeline == spec.name).group_by(s.txid)
    loaded = s.txid.between(request.head + 1, request.until_txid)
    last = max((step for each in (replayed, loaded) for step in conn.execute(commits.where(each)).scalars()), default=0)
    declared = {each.address for sink in spec.sinks for each in sink.destinations}
    for each in steps.destinations_of(conn, spec.name):
        if each.step >= last or each.destination not in declared:
            continue
        if each.is_attached:
            yield f"{each.destination} has not received the result. See `ratchet status {spec.name}`."
        elif request.kind not in ("queue", "load"):
            # Recovery procedures use `ratchet replay` while a destination is detached.
            attach = command_for("attach", spec.name, each.destination)
            yield f"{each.destination} is detached and has not received the result. Run `{attach}`."
