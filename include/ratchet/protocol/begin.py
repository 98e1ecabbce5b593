"""begin: which transaction a DAG run works on. Resume or revise its own, adopt, allocate, replay, or skip."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from typing import Protocol

from sqlalchemy import Connection

from ratchet.errors import (
    Fenced,
    Halted,
    NotRevisable,
    RatchetError,
    RecordsLost,
    SpecError,
    TombstonesLost,
    TopicChanged,
    UnknownTopic,
)
from ratchet.ledger import migrations, requests
from ratchet.ledger.connection import Ledger
from ratchet.ledger.requests import Request
from ratchet.ledger.rows import Binding, Line, Replay, Transaction
from ratchet.ledger.states import State
from ratchet.ledger.transactions import lock_pipeline, newest_revision, read_transaction
from ratchet.ledger.work import Claim, Run, clause, counted, utc
from ratchet.protocol import claims, halts
from ratchet.protocol.begin_result import Begun, How, Skip, Skipped, build_result
from ratchet.protocol.claims import IsActive
from ratchet.protocol.deadlines import abort_overdue
from ratchet.protocol.kept import offline
from ratchet.protocol.offsets import generations
from ratchet.protocol.offsets import start as start_offsets
from ratchet.protocol.plan import end_of_interval, voted_and_gone
from ratchet.protocol.planning import backlog, due, sizing, tombstones
from ratchet.protocol.planning.allocate import (
    OffsetsRequest,
    OffsetsResponse,
    RunLimits,
    allocate_next,
    ask,
    load_for,
    note_planned,
)
from ratchet.protocol.revisions import replays
from ratchet.protocol.revisions.eligibility import Eligibility
from ratchet.protocol.revisions.retained_offsets import OffsetsNeeded
from ratchet.protocol.row_limits import ConnectionOf
from ratchet.protocol.times import cutoffs
from ratchet.protocol.turns import waits_for
from ratchet.protocol.versions import decoders
from ratchet.sinks.schema import validation
from ratchet.source.interval import IntervalEnd
from ratchet.source.offsets import KnownLogs, TopicOffsets
from ratchet.spec.pipeline import Pipeline


class KafkaOffsets(Protocol):
    """Asks Kafka for the offsets of a line's topics, which keep the numbers that are known; given an interval, also for
    those `wanted` at which it ends, given what was known of their logs, whether they are the same, and given a time,
    for those `since` which records are as late.
    """

    def __call__(
        self, before: IntervalEnd | None, known: KnownLogs | None, since: datetime | None = None, /
    ) -> TopicOffsets: ...


def begin(
    ledger: Ledger,
    spec: Pipeline,
    run: Run,
    kafka_offsets: KafkaOffsets,
    is_active: IsActive,
    max_records: int | None = None,
    interval_end: datetime | None = None,
    *,
    drains: bool = False,
    dry_run: bool = False,
    record_size: sizing.RecordSize | None = None,
    offsets_at: backlog.OffsetsAt | None = None,
    connection_of: ConnectionOf | None = None,
    replay_first: bool = False,
    for_request: bool = False,
    busy: tuple[Claim, ...] = (),
) -> Begun | Skipped:
    """Find this run's transaction, in this order: resume or revise, adopt, allocate, replay, skip.

    `max_records` lowers the spec's cap for this run. `interval_end` is the end of the run's data interval, to which
    a pipeline with plan="interval" plans; without one such a run plans nothing. A run that `drains` was started by
    another one, or by the maintenance: it takes what is due, and any other makes all due that there is.

    With `record_size`, a spec that sets no sizes gets them from its backlog; see `sizing`.
    With `offsets_at`, a backlog may be cut by day, and the run then gets a request for the rest; see `backlog`.
    `replay_first` puts a queued replay before new records. With `for_request`, each call returns the next piece of work
    that the run's stored request needs, besides the claims in `busy`.

    The first begin that hears Kafka decides where the line begins, and keeps that before it looks for work.

    No work is begun when it raises: SpecError where the line cannot begin as the spec says, Halted at a transaction
    that failed too often, NotRevisable, NotMigrated, RecordsLost, TopicChanged, UnknownTopic, Fenced when its work went
    elsewhere. What was prepared with other code is begun anew with today's, if Kafka still has it all.

    A `dry_run` returns and raises what such a begin would, with the claim that it would take, and changes nothing.
    """
    cap = spec.max_records if max_records is None else max_records
    if not 1 <= cap <= spec.max_records:
        raise SpecError(f"{spec.name}: max_records is {cap}; use a value from 1 to {spec.max_records:,}")
    wants = RunLimits(
        max_records, interval_end if spec.plan == "interval" else None, due.is_tracked(spec) and not drains
    )
    wants = replace(wants, replay_first=replay_first, for_request=for_request, busy=busy)
    while True:
        try:
            return _begin(
                ledger, spec, run, kafka_offsets, is_active, wants, record_size, offsets_at, connection_of, dry_run
            )
        except OffsetsNeeded as needed:
            request = needed
        wants = replace(wants, retained=wants.retained.fetch(kafka_offsets, request))


def _begin(
    ledger: Ledger,
    spec: Pipeline,
    run: Run,
    kafka_offsets: KafkaOffsets,
    is_active: IsActive,
    wants: RunLimits,
    record_size: sizing.RecordSize | None,
    offsets_at: backlog.OffsetsAt | None,
    connection_of: ConnectionOf | None,
    dry_run: bool,
) -> Begun | Skipped:
    max_records, for_request, busy = wants.max_records, wants.for_request, wants.busy
    kafka: OffsetsResponse | None = None
    while True:
        # Step 1: ask Airflow, and in the second round Kafka, without a lock: never while holding one.
        candidates: list[Transaction] = []
        # A busy run adopts nothing, and checks its tables itself.
        if not busy:
            with ledger.begin() as conn:
                validation.probe(conn, spec)
                migrations.check(conn)
                candidates = claims.unclaimed(conn, spec)
        asked = {(c.dag_id, c.run_id): is_active(c.dag_id, c.run_id) for c in candidates if not c.claim_ended}
        # Step 2: decide, under the pipeline's lock.
        try:
            with ledger.begin(dry_run=dry_run) as conn:
                if dry_run and kafka and kafka.can_plan:
                    generations.register(conn, spec, kafka.offsets)
                found = _decide(conn, spec, run, asked, kafka, wants)
                if dry_run and kafka and isinstance(found, OffsetsRequest) and found.known.source != kafka.known.source:
                    # It has begun the source that waited, which is undone with the rest; its logs are the same.
                    found = _decide(conn, spec, run, asked, replace(kafka, known=found.known), wants)
        except (RecordsLost, TopicChanged) as error:
            # Nothing can be planned until a person has decided; what is committed can be replayed meanwhile.
            with ledger.begin(dry_run=dry_run) as conn:
                found = _replay(conn, spec, run, wants, error)
        if isinstance(found, OffsetsRequest):
            # Step 3: only who allocates needs Kafka; what is prepared is finished without it.
            try:
                kafka = _heard(ledger, spec, kafka_offsets, wants, found, dry_run=dry_run)
                if record_size and found.is_for_plan:
                    capacity = sizing.measure(ledger, spec, kafka.offsets, record_size, connection_of)
                    kafka = replace(kafka, capacity=capacity)
                if offsets_at and found.is_for_plan and max_records is None and backlog.is_cut(spec):
                    day_cut = backlog.next_cut(ledger, spec, kafka.offsets, offsets_at, any_age=for_request)
                    kafka = replace(kafka, day_cut=day_cut)
                continue
            except offline.KAFKA_ERRORS as error:
                # The ledger has kept records, and those of a release.
                is_gone = found.is_for_plan and isinstance(error, TopicChanged | UnknownTopic)
                with ledger.begin(dry_run=dry_run) as conn:
                    if begun := _instead_of_load(conn, spec, run, asked, wants, error):
                        return begun
                    found = _replay(conn, spec, run, wants, error, without_kafka=True) if is_gone else error
        elif isinstance(found, RecordsLost):
            with ledger.begin(dry_run=dry_run) as conn:
                found = _instead_of_load(conn, spec, run, asked, wants, found) or found
        has_other_work = isinstance(found, Begun) and found.how in ("adopted", "resumed", "replayed")
        is_busy = not (dry_run or for_request) and (isinstance(found, Halted) or has_other_work)
        unheard = due.fetch_and_mark_due(ledger, spec, kafka_offsets) if wants.asks and is_busy else None
        if isinstance(found, RatchetError):
            raise found
        if isinstance(found, Begun) and unheard:
            return replace(found, message=f"{clause(found.message)}; {unheard}")
        return found


def _heard(
    ledger: Ledger,
    spec: Pipeline,
    kafka_offsets: KafkaOffsets,
    wants: RunLimits,
    asked: OffsetsRequest,
    *,
    dry_run: bool,
) -> OffsetsResponse:
    """What Kafka says when so much is known; TopicChanged where its topic is not the line's."""
    known = asked.known
    if asked.is_for_decoder:
        # A recreated topic must not block prepared work, so it counts as having no records.
        logs = kafka_offsets(None, replace(known.logs, may_lack=True))
        logs = logs.of([n for n, each in enumerate(known.topics) if logs.topics.ids.get(each.name) == each.topic_id])
        return OffsetsResponse(logs, known, tombstones.now(ledger, spec), logs, can_plan=False)
    before = end_of_interval(ledger, spec, wants.interval_end, wants.max_records or spec.max_records)
    if before and not asked.is_for_plan:
        # A large new batch must not block a replay or other work that is planned already.
        before = replace(before, batch_bytes=None)
    since = start_offsets.times(spec) if known == generations.NOTHING_KNOWN else ()
    asked_at = tombstones.now(ledger, spec)
    offsets = kafka_offsets(before, replace(known.logs, lookups=start_offsets.lookups(spec, known.topics)), *since)
    with ledger.begin(dry_run=dry_run) as conn:
        begins = generations.register(conn, spec, offsets)
        # The line may have been dropped meanwhile, which has to stay so.
        validation.probe(conn, spec)
    of_all = None
    if not asked.is_for_plan:
        # The spec does not name a topic that is left, and Kafka may have what was planned of it.
        is_left = any(each.left for each in known.topics)
        of_all = kafka_offsets(None, replace(known.logs, may_lack=True)) if is_left else offsets
    return OffsetsResponse(offsets, generations.just_begun(offsets) if begins else known, asked_at, of_all)


def _decide(
    conn: Connection,
    spec: Pipeline,
    run: Run,
    asked: dict[tuple[str, str], bool],
    kafka: OffsetsResponse | None,
    wants: RunLimits,
) -> Begun | Skipped | RatchetError | OffsetsRequest:
    """Resume, adopt, stop at a halt, skip, or allocate, for which Kafka must have been asked before.

    Where there is nothing else to do, the revision that is asked for and due is begun: live transactions go first.
    `asked` is what Airflow said of runs; one that was not asked about counts as active.
    """
    line = lock_pipeline(conn, spec.name)
    if line is None:
        return OffsetsRequest(generations.NOTHING_KNOWN)
    cutoffs.check(spec, line)
    abort_overdue(conn, spec.name)
    if wants.for_request:
        return _for_request(conn, spec, line, run, lambda dag, run: asked.get((dag, run), True), kafka, wants)
    found = _resume(conn, spec, line, run, wants, kafka)
    if not found and wants.replay_first:
        # An abandoned load may be waiting for Kafka.
        found = _kept_revision(
            conn, spec, line, run, wants, lambda dag, run: asked.get((dag, run), True), in_order=True
        )
    found = found or _adopt(conn, spec, line, run, wants, lambda dag, run: asked.get((dag, run), True), kafka)
    if found:
        return found
    if wants.replay_first and (queued := replays.begin_next(conn, spec, line, run, wants.retained)[0]):
        return _replayed(conn, spec, *queued)
    found = allocate_next(conn, spec, line, run, kafka if kafka and kafka.can_plan else None, wants)
    return found if isinstance(found, Begun | OffsetsRequest) else _replay(conn, spec, run, wants, found)


def _replay(
    conn: Connection,
    spec: Pipeline,
    run: Run,
    wants: RunLimits,
    nothing: Skipped | RatchetError,
    *,
    without_kafka: bool = False,
) -> Begun | Skipped | RatchetError:
    """The revision that is asked for and due, else `nothing`; a run with a data interval is kept for that."""
    line = lock_pipeline(conn, spec.name)
    if line is None or wants.interval_end is not None or wants.for_request:
        return nothing
    begun, lost = replays.begin_next(conn, spec, line, run, wants.retained, without_kafka=without_kafka)
    if begun is None and isinstance(nothing, Skipped):
        return replace(nothing, message="; ".join((nothing.message, *lost)))
    if begun is None:
        return nothing
    return _replayed(conn, spec, *begun, *lost)


def _instead_of_load(
    conn: Connection,
    spec: Pipeline,
    run: Run,
    asked: dict[tuple[str, str], bool],
    wants: RunLimits,
    error: RatchetError,
) -> Begun | None:
    """Give a replay of kept records to a run that cannot load, unless the run has specific work to do."""
    if run.clear_number or wants.interval_end is not None or wants.for_request:
        return None
    line = lock_pipeline(conn, spec.name)
    if line is None or claims.binding_of(conn, run):
        return None
    begun = _kept_revision(conn, spec, line, run, wants, lambda dag, run: asked.get((dag, run), True))
    return begun and replace(begun, message=f"{begun.message}; no new records can be loaded: {error}")


def _kept_revision(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    run: Run,
    wants: RunLimits,
    is_active: IsActive,
    *,
    in_order: bool = False,
) -> Begun | None:
    """Adopt or start a revision of kept records. With `in_order`, it does not overtake other queued entries."""
    if isinstance(adopted := _adopt(conn, spec, line, run, wants, is_active, None, only_kept=True), Begun):
        return adopted
    entry = replays.next_due(conn, spec.name, without_kafka=not in_order)
    if entry is None or not offline.is_kept(conn, spec.name, entry.txid):
        return None
    queued, given_up = replays.begin_next(conn, spec, line, run, wants.retained, without_kafka=not in_order)
    return queued and _replayed(conn, spec, *queued, *given_up)


def _replayed(conn: Connection, spec: Pipeline, claim: Claim, wanted: Replay, *lost: str) -> Begun:
    what = "replay" if wanted.releases is None else "release of dead letters"
    why = f"{what} requested by {wanted.who}: {wanted.reason}"
    if wanted.code_hash != spec.code_hash:
        why += f"; it was requested with code version {wanted.code_hash} but runs with {spec.code_hash}"
    return build_result(conn, spec, claim, "replayed", "; ".join((why, *lost)))


def _for_request(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    run: Run,
    is_active: IsActive,
    kafka: OffsetsResponse | None,
    wants: RunLimits,
) -> Begun | Skipped | RatchetError | OffsetsRequest:
    """Find work for the run's request, in this order: its own claims, abandoned work, replays, unread records."""
    request = requests.of_run(conn, spec.name, run)
    held = [row for row in claims.held_by(conn, spec.name, run) if not (row.revision and row.halted_at)]
    if request is None or request.ended_at or any(row.clear_number > run.clear_number for row in held):
        raise Fenced(f"{spec.name}: run {run.run_id} has already ended or was cleared. Clear it to repeat its work.")
    request = note_planned(conn, line, request)
    if wants.busy:
        # Older work waits until the run is idle, so that its claims commit in the order in which they were opened.
        older = [*held, *(row for row in claims.unclaimed(conn, spec) if not row.revision or row.txid in request.txids)]
        if any(row.token not in wants.busy for row in older):
            return Skipped(Skip.REQUEST_WAITS, f"{spec.name}: run {run} has to finish older work first")
        return _new_work(conn, spec, line, run, kafka, wants, request)
    for row in held:
        if row.clear_number < run.clear_number:
            return _taken(conn, spec, line, row, run, wants, kafka, "resumed", "resumed after a clear", afresh=True)
        is_waiting = row.state == State.PREPARED and not row.revision and waits_for(conn, line, row.txid)
        if not row.claim_ended and not is_waiting:
            return build_result(conn, spec, row.token, "resumed", "assigned to this run")
    if claims.unclaimed(conn, spec) and (kept := offline.kept_among(conn, spec.name, request.txids)):
        # Other abandoned work may fail for as long as Kafka is unavailable.
        if adopted := _adopt(conn, spec, line, run, wants, is_active, kafka, request, only_kept=True):
            return adopted
        if queued := replays.begin_next(conn, spec, line, run, wants.retained, txids=sorted(kept))[0]:
            return _replayed(conn, spec, *queued)
    if adopted := _adopt(conn, spec, line, run, wants, is_active, kafka, request):
        return adopted
    return _new_work(conn, spec, line, run, kafka, wants, request)


def _new_work(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    run: Run,
    kafka: OffsetsResponse | None,
    wants: RunLimits,
    request: Request,
) -> Begun | Skipped | RatchetError | OffsetsRequest:
    if queued := replays.begin_next(conn, spec, line, run, wants.retained, txids=request.txids)[0]:
        return _replayed(conn, spec, *queued)
    loaded = load_for(conn, spec, line, run, kafka if kafka and kafka.can_plan else None, wants, request)
    return loaded or Skipped(Skip.REQUEST_WAITS, f"{spec.name}: no work is available for run {run} yet")


def _resume(
    conn: Connection, spec: Pipeline, line: Line, run: Run, wants: RunLimits, kafka: OffsetsResponse | None
) -> Begun | Skipped | RatchetError | OffsetsRequest | None:
    """What this run has begun before: the same again when Airflow repeats it; after a clear, the rest or a revision."""
    mine = claims.binding_of(conn, run)
    if mine is not None:
        return _repeated(conn, spec, line, run, mine)
    before = claims.earlier_binding(conn, run)
    if before is None:
        return None
    if before.txid <= line.pruned:
        # Whatever has become of it: nothing is known but that it is done with.
        Eligibility(conn, spec, line).check_start(before.txid)
    original = read_transaction(conn, spec.name, before.txid)
    newest = newest_revision(conn, spec.name, before.txid)
    where = f"{spec.name}: transaction {before.txid}"
    is_mine = (original.dag_id, original.run_id) == (run.dag_id, run.run_id)
    if newest.revision and newest.is_unfinished and (newest.dag_id, newest.run_id) == (run.dag_id, run.run_id):
        return _taken(conn, spec, line, newest, run, wants, kafka, "resumed", "resumed after a clear", afresh=True)
    if original.state == State.VOIDED:
        return Skipped(Skip.VOIDED, f"{where} is voided: {original.reason}")
    if original.state != State.COMMITTED:
        if not is_mine and not original.claim_ended:
            return Skipped(Skip.ADOPTED, f"{where} was adopted by run {original.run_id}, which is processing it")
        return _taken(conn, spec, line, original, run, wants, kafka, "resumed", "resumed after a clear", afresh=True)
    if not is_mine:
        return _committed_by_another(where, original, Eligibility(conn, spec, line))
    if replays.is_in_progress(conn, spec.name, besides=before.txid) or _is_requested(conn, newest):
        Eligibility(conn, spec, line).check_start(before.txid)
        if replays.is_queued(conn, spec.name, before.txid):
            replays.adopt(conn, spec.name, [before.txid], str(run), f"run {run.run_id} was cleared")
        else:
            replays.enqueue(conn, spec, [before.txid], str(run), f"run {run.run_id} was cleared")
        # A begin that is repeated asks no second time.
        claims.bind(conn, run, original.token)
        return _waits(conn, line, before.txid)
    entry = replays.dequeue(conn, spec.name, before.txid)
    claim = replays.begin_replay(conn, spec, line, before.txid, run, entry, wants.retained)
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


def _waits(conn: Connection, line: Line, txid: int) -> Skipped:
    """The revision of a cleared run waits for the one that is going on."""
    queue = counted(replays.waiting(conn, line.pipeline), "replay is", "replays are")
    return Skipped(
        Skip.REPLAY_WAITS,
        f"{line.pipeline}: queued a replay of transaction {txid}; {queue} waiting. The previous result remains until "
        "the replay commits",
    )


def _repeated(conn: Connection, spec: Pipeline, line: Line, run: Run, mine: Binding) -> Begun | Skipped:
    """A begin that Airflow repeats makes nothing new, whatever has become of its transaction.

    Where that is final, no task of this run has anything to do: another run has adopted it, or this run was deleted and
    made again under its id, or its begin was cleared while it ran.
    """
    if mine.txid <= line.pruned:
        was = f"{spec.name}: transaction {mine.txid} was committed or voided, and has been pruned from the ledger"
        return Skipped(
            Skip.PRUNED, f"{was}, so it is not reprocessed. To load new records, trigger a run with another id"
        )
    row = read_transaction(conn, mine.pipeline, mine.txid, mine.revision)
    what = f"{spec.name}: {row}"
    if row.is_unfinished:
        if row.claim != mine.claim:
            raise Fenced(f"{what} was adopted by run {row.run_id}, which will finish it")
        if row.claim_ended:
            raise Fenced(f"{what}: this run has already ended. Clear the run to retry it")
        return build_result(conn, spec, mine.token, "resumed", "already started by this run")
    if row.state == State.VOIDED:
        return Skipped(Skip.VOIDED, f"{what} is voided: {row.reason}")
    if (row.dag_id, row.run_id) != (run.dag_id, run.run_id):
        return _committed_by_another(what, row, Eligibility(conn, spec, line))
    if replays.is_queued(conn, spec.name, row.txid):
        return _waits(conn, line, row.txid)
    why = f"{what} was already committed by this run or a deleted run with the same id, so it is not reprocessed"
    clear = "" if Eligibility(conn, spec, line).obstacles([row.txid]) else f"clear run {run.run_id} to replay it, or "
    advice = f"{clear}trigger a run with another id to load new records"
    return Skipped(Skip.COMMITTED_BEFORE, f"{clause(why)}; {advice}")


def _committed_by_another(what: str, row: Transaction, eligibility: Eligibility) -> Skipped:
    clear = "" if eligibility.obstacles([row.txid]) else ". Clear that run to replay it"
    why = f"{what} was adopted and committed by run {row.run_id}{clear}"
    return Skipped(Skip.COMMITTED_BY_ANOTHER, why)


def _adopt(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    run: Run,
    wants: RunLimits,
    is_active: IsActive,
    kafka: OffsetsResponse | None,
    request: Request | None = None,
    *,
    only_kept: bool = False,
) -> Begun | RatchetError | OffsetsRequest | None:
    """The first of what is abandoned; a claim that nobody ended is ended here, and counts as a failure."""
    unclaimed, halt = claims.unclaimed(conn, spec), halts.halt(conn, spec.name)
    for row in claims.abandoned(unclaimed, is_active, line, halt):
        if request and (row.txid not in request.txids if row.revision else request.is_loaded(row.txid - 1)):
            continue
        if only_kept and not (row.revision and offline.is_kept(conn, spec.name, row.txid)):
            continue
        lost_by = row.run_id
        if not row.claim_ended:
            row = read_transaction(conn, row.pipeline, row.txid, row.revision, lock=True)
            # Its own settle may have been quicker.
            if not row.claim_ended:
                row = claims.end(conn, spec, row, who=str(run), why=f"run {lost_by} was lost")
        if row.halted_at is not None:
            if row.revision:
                continue
            return None
        found = _taken(conn, spec, line, row, run, wants, kafka, "adopted", f"adopted from run {lost_by}")
        if not isinstance(found, NotRevisable):
            return found
    return None


def _taken(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    row: Transaction,
    run: Run,
    wants: RunLimits,
    kafka: OffsetsResponse | None,
    how: How,
    why: str,
    *,
    afresh: bool = False,
) -> Begun | RatchetError | OffsetsRequest:
    """Claim what is unfinished, unless other code has voted for records that Kafka does not have any more.

    Then the votes that stand are their last copy: whoever has that code can still commit them. A revision is given up:
    the old result stays.
    """
    if row.revision and row.releases is None and (row.code_hash != spec.code_hash or row.state == State.ABORTED):
        try:
            Eligibility(conn, spec, line, selected=[row.txid], run_offsets=wants.retained).check_restart(row.txid)
        except NotRevisable as error:
            claims.give_up(conn, row, who=str(run), why=str(error).removeprefix(f"{spec.name}: "))
            return error
    # The records of a release are in the ledger.
    needs_kafka = row.releases is None and row.state in (State.OPEN, State.PREPARED)
    needs_kafka = needs_kafka and not (row.revision and offline.is_kept(conn, spec.name, row.txid))
    if needs_kafka and (row.code_hash != spec.code_hash or decoders.is_outdated(spec, row)):
        if kafka is None or kafka.of_all is None or generations.known(conn, line) != kafka.known:
            return replace(ask(conn, line), is_for_plan=False, is_for_decoder=row.code_hash == spec.code_hash)
        gone = ", ".join(map(str, voted_and_gone(conn, row, kafka.of_all)))
        if row.code_hash == spec.code_hash:
            if gone or (row.state == State.PREPARED and tombstones.overdue(conn, spec, row)):
                why = f"{clause(why)}; {decoders.accept(conn, row, run)}"
            return build_result(conn, spec, claims.take(conn, spec, row, run, afresh=afresh), how, why)
        said = (
            f"{row} was started with code version {row.code_hash}, but this process has {spec.code_hash}, and Kafka "
            "no longer has"
        )
        if gone and row.revision:
            why = f"{said} {gone} for reprocessing"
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
                f"{spec.name}: {said} {gone} for reprocessing. Nothing was changed. Deploy the earlier code to commit "
                f"it, or skip its records with `ratchet void {spec.name} {row.txid} --reason …`"
            )
    claim = claims.take(conn, spec, row, run, afresh=afresh)
    return build_result(conn, spec, claim, how, why)
