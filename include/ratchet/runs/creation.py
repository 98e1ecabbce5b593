"""Turns a period, a clear or a batch of queued replays into a run's request."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from sqlalchemy import Connection, and_, func, select

from ratchet.errors import NotRevisable
from ratchet.features.corrections import fills, replays
from ratchet.features.corrections.eligibility import Eligibility
from ratchet.features.corrections.replays import STEP
from ratchet.features.times.time_ranges import Overlap, in_flight, overlapping
from ratchet.ledger import requests, schema
from ratchet.ledger.connection import Ledger
from ratchet.ledger.requests import Kind, Request
from ratchet.ledger.rows import Binding, PipelineState, Transaction
from ratchet.ledger.states import State
from ratchet.ledger.times.time_range import Period, Periods, covers
from ratchet.ledger.transactions import lock_pipeline, read_line, read_transaction
from ratchet.ledger.work import Claim, Run
from ratchet.planning.allocate import note_planned
from ratchet.planning.begin_result import Begun, Skipped
from ratchet.protocol import claims, code_versions
from ratchet.runs.problems import why_unknown
from ratchet.runs.progress import up_to_date
from ratchet.spec.pipeline import Pipeline
from ratchet.values.spans import spans

BATCH_TRANSACTIONS, BATCH_RECORDS = 250, 1_000_000
"""The most that one run takes from the queue. Downstream DAGs hear of a batch only when it ends."""


def for_period(
    conn: Connection,
    spec: Pipeline,
    run: Run,
    period: Period,
    since: datetime | None,
    load: Mapping[int, int] | None,
) -> Request:
    """Describe the work for a period. A backfill also loads records, up to the offsets in `load`.

    `since` is when the user asked. A backfill's runs share it, so they replay a common transaction only once.

    Raises:
        NotRevisable: The request is for explicit dates, and no transaction has records from them.
    """
    state = read_line(conn, spec.name)
    overlap = overlapping(conn, spec, state, period) if state else Overlap()
    txids, notes = set(overlap.committed), list(overlap.warnings)
    prepared = max(in_flight(conn, spec, state, period)[0], default=0) if state else 0
    if load is None and overlap == Overlap() and not prepared:
        raise NotRevisable(overlap.describe_empty(spec, period.describe(spec.timezone)))
    if overlap.voided:
        notes.append(f"Left out as voided: {spans(overlap.voided)}.")
    now: datetime = conn.execute(select(func.clock_timestamp())).scalar_one()
    since = min(since or now, now)
    return replace(
        _new(conn, spec, run, "dates" if load is None else "backfill", since, sorted(txids)),
        period_start=period.start,
        period_end=period.end,
        unplanned=None if load is None else {str(partition): offset for partition, offset in load.items()},
        until_txid=prepared,
        notes=notes,
        failure=_why_incomplete(spec, overlap),
    )


def for_target(conn: Connection, spec: Pipeline, run: Run, begun: Begun | Skipped | None) -> Request:
    """Describe a load, without its offsets, that includes the run's first transaction if it has one."""
    now: datetime = conn.execute(select(func.clock_timestamp())).scalar_one()
    request = _new(conn, spec, run, "target", now, [])
    own = begun.claim.txid if isinstance(begun, Begun) and not begun.claim.revision else 0
    return replace(request, until_txid=max(own, request.head))


def for_clear(conn: Connection, spec: Pipeline, run: Run) -> Request | None:
    """Describe the work of a cleared run that has begun: its own transaction, whichever run processes it."""
    binding = claims.binding_of(conn, run)
    if binding is None:
        # Another run took the transaction over, so any result of the current code will do.
        earlier = claims.earlier_binding(conn, run)
        if earlier and earlier.revision and _is_partial(conn, earlier):
            return None
        return earlier and replace(_new(conn, spec, run, "clear", None, [earlier.txid]), until_txid=earlier.txid)
    row = read_transaction(conn, spec.name, binding.txid, binding.revision)
    since = row.opened_at if row.revision else binding.began_at
    return _new(conn, spec, run, "clear", since, [row.txid]) if row.is_whole else None


def _is_partial(conn: Connection, binding: Binding) -> bool:
    """Whether a run has worked on an erasure or a dated replay, which a clear must not extend to other records."""
    t = schema.transactions.c
    same = t.pipeline == binding.pipeline, t.txid == binding.txid, t.revision == binding.revision
    return bool(conn.scalar(select(t.periods.is_not(None)).where(*same)))


def for_queue(conn: Connection, spec: Pipeline, run: Run, claim: Claim) -> Request | None:
    """Batch a small replay with those queued behind it, because a DAG run costs more than such a replay."""
    first = read_transaction(conn, spec.name, claim.txid, claim.revision)
    # A timeout that the user chose for one transaction would cut a batch short.
    has_timeout = spec.airflow.given.get("dagrun_timeout") or spec.airflow.default_args.given.get("execution_timeout")
    if first.is_release or has_timeout:
        return None
    r, t = schema.replays.c, schema.transactions.c
    query = (
        select(r.txid, r.releases, t.records)
        .join(schema.transactions, and_(t.pipeline == r.pipeline, t.txid == r.txid, t.revision == 0))
        .where(r.pipeline == spec.name, r.given_up.is_(None))
    )
    txids, total = {claim.txid}, 0
    for txid, releases, records in conn.execute(query.order_by(*replays.IN_ORDER).limit(BATCH_TRANSACTIONS - 1)).all():
        total += records or 0
        if releases is not None or records is None or records > spec.slice_records or total > BATCH_RECORDS:
            break
        txids.add(txid)
    return _new(conn, spec, run, "queue", first.opened_at, sorted(txids)) if len(txids) > 1 else None


def for_revision(conn: Connection, spec: Pipeline, run: Run, row: Transaction) -> Request:
    """Describe a revision that the run has claimed. A release is no replay of its transaction."""
    return _new(conn, spec, run, "queue", row.opened_at, [] if row.is_release else [row.txid])


def for_cleared_batch(conn: Connection, spec: Pipeline, run: Run) -> Request | None:
    """Describe the work of a cleared run with several transactions: the rest, or the replay of a finished load."""
    earlier = requests.of_run(conn, spec.name, run, before_clear=True)
    if earlier and earlier.kind == "target" and earlier.failure and earlier.unplanned is None:
        # Kafka may have failed before the run had its offsets, so it starts over.
        return None
    state = read_line(conn, spec.name)
    if earlier and state and (earlier.is_load or (earlier.kind == "clear" and len(earlier.txids) > 1)):
        earlier = note_planned(conn, state, earlier)
        if not earlier.is_loaded(state.head):
            again = replace(earlier, clear_number=run.clear_number, code_hash=spec.code_hash)
            return replace(again, failure=None, attempt=0, ended_at=None)
        t = schema.transactions.c
        txids = earlier.txids or range(earlier.head + 1, earlier.until_txid + 1)
        if earlier.kind == "target":
            # The run only waited for the others.
            own = t.pipeline == spec.name, t.txid > earlier.head, t.revision == 0, t.run_id == run.run_id
            txids = conn.scalars(select(t.txid).where(*own, t.state == State.COMMITTED).order_by(t.txid)).all()
            if len(txids) < 2:
                return None
        voided = set(conn.scalars(select(t.txid).where(t.pipeline == spec.name, t.state == State.VOIDED)))
        now: datetime = conn.execute(select(func.clock_timestamp())).scalar_one()
        return _new(conn, spec, run, "clear", now, [txid for txid in txids if txid not in voided])
    return _new(conn, spec, run, "queue", earlier.since, earlier.txids) if earlier and earlier.kind == "queue" else None


def submit(ledger: Ledger, spec: Pipeline, run: Run, request: Request, reason: str) -> None:
    """Queue the replays that a request needs, and then store it. After a failure it is safe to start over."""
    with ledger.begin() as conn:
        parts = fills.queue_batches(conn, spec, request.txids, STEP)
    for part in parts:
        with ledger.begin() as conn:
            state = lock_pipeline(conn, spec.name)
            assert state is not None, "the pipeline has transactions"
            _enqueue(conn, spec, state, run, part, request, reason)
    with ledger.begin() as conn:
        requests.store(conn, request)


def extend(ledger: Ledger, spec: Pipeline, run: Run, request: Request) -> bool:
    """Add the period's transactions that began before the request but committed after it, and return if any did."""
    if request.period is None or request.since is None:
        return False
    with ledger.begin() as conn:
        state = lock_pipeline(conn, spec.name)
        if state is None:
            return False
        overlap = overlapping(conn, spec, state, request.period, request.head)
        later = sorted({*overlap.committed, *(overlap.unknown if spec.time_column else ())} - set(request.txids))
        settled = up_to_date(conn, spec, later, request.since, request.needed)
        if added := [txid for txid in later if txid not in settled and txid <= request.until_txid]:
            reason = "it was processed before its period was requested"
            _enqueue(conn, spec, state, run, added, request, reason)
            requests.change(conn, request, txids=sorted([*request.txids, *added]))
    return bool(added)


def _enqueue(
    conn: Connection,
    spec: Pipeline,
    state: PipelineState,
    run: Run,
    txids: Sequence[int],
    request: Request,
    reason: str,
) -> None:
    since = request.since
    done = up_to_date(conn, spec, txids, since, request.needed)
    for row in replays.running(conn, spec.name, txids):
        is_recent = since is None or row.opened_at >= since
        is_enough = not row.is_release and covers(row.periods, request.needed)
        if is_enough and is_recent and code_versions.same_code(conn, row, spec):
            done.add(row.txid)
    by_periods: dict[Periods | None, list[int]] = {}
    for txid in (each for each in txids if each not in done):
        # A cleared batch repeats what was asked for.
        periods = replays.last_requested(conn, spec.name, txid) if request.kind == "queue" else request.selected
        by_periods.setdefault(periods, []).append(txid)
    for periods, some in by_periods.items():
        refusals = Eligibility(conn, spec, state, selected=[*request.txids, *txids], periods=periods).refusals(some)
        needed, is_backfill = [txid for txid in some if txid not in refusals], request.kind == "backfill"
        replays.enqueue(conn, spec, needed, str(run), reason, for_backfill=is_backfill, periods=periods)


def _new(
    conn: Connection, spec: Pipeline, run: Run, kind: Kind, since: datetime | None, txids: Sequence[int]
) -> Request:
    state = read_line(conn, spec.name)
    return Request(
        pipeline=spec.name,
        run_id=run.run_id,
        clear_number=run.clear_number,
        kind=kind,
        code_hash=spec.code_hash,
        since=since,
        head=state.head if state else 0,
        txids=txids,
    )


def _why_incomplete(spec: Pipeline, overlap: Overlap) -> str | None:
    if overlap.pruned:
        return "Pruned transactions may have records from this period, and their rows remain. Choose a later period."
    return why_unknown(spec, overlap.unknown) if overlap.unknown else None
