"""Revisions: a committed transaction's exact ranges once more, with today's code, in place of its old deltas.

A release is a revision that keeps the old deltas: its records are dead letters of the transaction, its rows are added.
"""

from __future__ import annotations

from sqlalchemy import Connection, exists, select

from ratchet.errors import NotRevisable
from ratchet.ledger import history, letters, steps
from ratchet.ledger.rows import Line, Transaction
from ratchet.ledger.schema import events, slices, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import move, newest_revision, read_line, read_transaction
from ratchet.ledger.work import Claim, Run, clause, counted
from ratchet.protocol import claims, repair, tombstones
from ratchet.protocol.applied import are_applied, newest_applied, newest_whole, voted_of
from ratchet.protocol.plan import copy_cut, cut_letters, cut_of, read_ranges
from ratchet.sinks import erasures, retention
from ratchet.sinks.lookup import sinks_of
from ratchet.spec.pipeline import Pipeline

SURPLUS = "surplus rows"
"""The event of a commit of which a direct sink has additional rows, written after a restored backup was taken."""


def revise(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    txid: int,
    run: Run,
    *,
    asked_code: str | None = None,
    late: bool = False,
    accept_loss: bool = False,
) -> Claim:
    """Begin the next revision of a transaction, for `run`; the caller holds the pipeline's lock.

    `asked_code` is that with which it was asked for, where it had to wait. `late` admits late records.

    The older rows stay as they are and visible until the revision commits; an unfinished older revision is
    superseded. Raises NotRevisable when the transaction is not behind the head, when its deltas are a base by now, when
    a destination cannot take its rows back, and when it stands for lost records.
    """
    check(conn, spec, line, txid)
    is_repair = bool(check_sent(conn, spec, txid))
    original = read_transaction(conn, spec.name, txid)
    whole = newest_whole(conn, spec.name, txid)
    assert whole is not None, "the original is no release"
    check_cut(conn, whole)
    overdue = tombstones.overdue(conn, spec, original) if original.state == State.VOIDED else None
    if overdue:
        raise NotRevisable(f"{overdue}. The transaction remains voided")
    if original.cutoff and not late:
        # A replay takes over the work of the release that it supersedes.
        newest = newest_revision(conn, spec.name, txid)
        late = newest.is_unfinished and newest.halted_at is None and newest.cutoff is None
    why = f"replays {original.state} transaction {txid}"
    row = _open(conn, spec, run, original, why, asked_code, late=late and not is_repair, accept_loss=accept_loss)
    copy_cut(conn, row, whole.epoch)
    return row.token


def release(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    txid: int,
    run: Run,
    errors: str,
    *,
    asked_code: str | None = None,
    late: bool = False,
) -> Claim:
    """Begin a release of the dead letters of a transaction whose errors contain a text, as `revise` does a revision.

    Raises NotRevisable besides where nothing of the transaction was applied, where no dead letter is to be released,
    and where a sink's rows have other columns today.
    """
    applied, number = check_release(conn, spec, line, txid, errors)
    original = read_transaction(conn, spec.name, txid)
    why = f"releases {counted(number, 'dead letter')} of transaction {txid}"
    row = _open(conn, spec, run, original, why, asked_code, errors, late=late)
    cut_letters(conn, line, row, applied.epoch, errors)
    return row.token


def _open(
    conn: Connection,
    spec: Pipeline,
    run: Run,
    original: Transaction,
    why: str,
    asked_code: str | None,
    releases: str | None = None,
    *,
    late: bool,
    accept_loss: bool = False,
) -> Transaction:
    """The row of the next revision, in place of an unfinished older one."""
    txid = original.txid
    original = read_transaction(conn, spec.name, txid, lock=True)
    newest = newest_revision(conn, spec.name, txid)
    newest = read_transaction(conn, spec.name, txid, newest.revision, lock=True)
    number = newest.revision + 1
    if newest.revision and newest.state in (State.OPEN, State.PREPARED):
        superseded = f"superseded by revision {number}"
        move(conn, newest, State.ABORTED, who=str(run), why=superseded, reason=superseded)
    row = claims.open_transaction(
        conn,
        spec,
        run,
        txid,
        revision=number,
        epoch=newest.epoch + 1,
        txn_time=original.txn_time,
        asked_code=asked_code,
        releases=releases,
        accept_loss=accept_loss,
        cutoff=None if late else original.cutoff,
        # Nothing of it is committed: as the original, it has to read its records in time.
        term=tombstones.of(original) if original.state == State.VOIDED else None,
    )
    said = {"from": None, "why": why, "code": spec.code_hash}
    if row.may_lose_values:
        said["why"] = f"{why}, accepting the loss of values"
    if releases:
        said["errors with"] = releases
    if asked_code not in (None, spec.code_hash):
        said["asked with"] = asked_code
    history.record(conn, row, who=str(run), move=str(State.OPEN), detail=said)
    return row


def check(conn: Connection, spec: Pipeline, line: Line, txid: int) -> None:
    """NotRevisable if the transaction cannot be revised as the line stands."""
    check_place(conn, spec, line, txid)
    for erased, why in erased_of(conn, spec, txid, txid).items():
        raise NotRevisable(f"{line.pipeline}: transaction {erased}: {why}")


def check_release(conn: Connection, spec: Pipeline, line: Line, txid: int, errors: str) -> tuple[Transaction, int]:
    """The revision whose ranges the sinks hold, and how many dead letters a release takes; NotRevisable if none can."""
    check(conn, spec, line, txid)
    where = f"{line.pipeline}: transaction {txid}"
    applied = newest_whole(conn, spec.name, txid, State.COMMITTED)
    if applied is None:
        raise NotRevisable(f"{where} is voided, so it has no dead letters. Run `ratchet replay --voided` to process it")
    number = letters.count(conn, spec.name, txid, errors)
    if not number:
        of_which = f" whose errors contain {errors!r}" if errors else ""
        raise NotRevisable(f"{where} has no dead letters{of_which}; there is nothing to release")
    planned = [r for part in cut_of(conn, applied, applied.epoch) for r in read_ranges(line.topics, part)]
    if letters.count(conn, spec.name, txid, errors, planned) != number:
        raise NotRevisable(f"{where} has dead letters outside its offset ranges. Run `ratchet verify` for details")
    check_adding(conn, spec, applied)
    return applied, number


def check_adding(conn: Connection, spec: Pipeline, applied: Transaction) -> None:
    """NotRevisable where a sink of the spec has rows to which those of a release cannot be added.

    `applied` is the newest revision of the whole. A spec without a sink has left there what an older one had, in which
    records may be rows that are dead letters since.
    """
    _check_committers(spec, applied.txid)
    _check_no_surplus(conn, spec, applied)
    if repair.is_repair(applied.applied):
        applied = next(row for row in repair.without_repairs(conn, spec.name, applied.txid) if row.releases is None)
    older = select(transactions.c.applied).where(*are_applied(spec.name, applied.txid, applied.txid))
    older = conn.execute(older.where(transactions.c.revision < applied.revision)).scalars().all()
    for sink in sinks_of(spec):
        before = voted_of(conn, spec.name, sink, applied.txid)
        why = sink.cannot_add_to(before) if before else None
        if sink.name not in (applied.applied or {}) and any(sink.name in of for of in older):
            why = (
                f"{sink.name} still has rows from before {applied}, whose spec did not include this sink; replay the "
                "transaction instead"
            )
        if why:
            raise NotRevisable(f"{spec.name}: transaction {applied.txid}: {clause(why)}; no dead letters were released")


def _check_no_surplus(conn: Connection, spec: Pipeline, applied: Transaction) -> None:
    c, txid = events.c, applied.txid
    same = c.pipeline == spec.name, c.txid == txid, c.revision == applied.revision, c.move == SURPLUS
    declared = c.detail["sink"].astext.in_([sink.name for sink in spec.sinks])
    if problem := conn.execute(select(c.detail["why"].astext).where(*same, declared)).scalar():
        raise NotRevisable(
            f"{spec.name}: transaction {txid}: {problem}, which a release could duplicate; no dead letters were "
            f"released. Run `ratchet replay {spec.name} --from {txid} --to {txid} --reason …` instead."
        )


def check_place(conn: Connection, spec: Pipeline, line: Line, txid: int) -> None:
    """NotRevisable if the transaction is not committed yet, or too old; then so are all later, or all older ones."""
    where = f"{line.pipeline}: transaction {txid}"
    if txid > line.head:
        raise NotRevisable(
            f"{where} is not committed yet, so there is nothing to replay; the pipeline has committed up to "
            f"transaction {line.head}"
        )
    if spec.committers and not repair.detached_sinks(conn, spec):
        _check_committers(spec, txid, repair.advice(spec))
    if txid <= line.pruned:
        raise NotRevisable(f"{where} was pruned from the ledger, so it cannot be replayed; the previous result remains")
    if txid <= line.compacted:
        raise NotRevisable(
            f"{where} is older than the spec's keep_deltas: the deltas up to {line.compacted} were compacted, so it "
            "cannot be replayed; the previous result remains"
        )
    expired = retention.in_any_sink(conn, spec.name)
    if expired >= txid and _is_in_every_sink(conn, spec, txid):
        # The rows of a removed sink can come back only through a sink that does not have the transaction yet.
        expired = retention.last_expired_txid(conn, spec.name, [sink.table for sink in sinks_of(spec)])
    if txid <= expired:
        raise NotRevisable(
            f"{where} is older than the retention of an Append: rows up to transaction {expired} have expired, and a "
            "replay would restore them; the previous result remains"
        )


def _is_in_every_sink(conn: Connection, spec: Pipeline, txid: int) -> bool:
    results = (voted_of(conn, spec.name, sink, txid) for sink in sinks_of(spec))
    return all(result and result.applied for result in results)


def erased_of(conn: Connection, spec: Pipeline, first: int, last: int) -> dict[int, str]:
    """{txid: why it is not revised any more} of those of these transactions of which a person has erased rows."""
    found = erasures.affected_txids(conn, spec.name, first, last)
    return dict.fromkeys(
        sorted(found), "some of its rows were erased, and a replay would restore them; the previous result remains"
    )


def check_sent(conn: Connection, spec: Pipeline, txid: int) -> tuple[str, ...]:
    """Return the sinks that a replay is limited to because it can only be a repair, or none for a full replay.

    Raises NotRevisable if a committer or destination cannot take its result back, and no sink can be repaired.
    """
    _check_routes(conn, spec, txid)
    try:
        _check_committers(spec, txid)
        _check_destinations(conn, spec, txid)
    except NotRevisable as error:
        if sinks := repair.repairable(conn, spec, txid):
            return sinks
        raise NotRevisable(f"{error}{'' if repair.detached_sinks(conn, spec) else repair.advice(spec)}") from None
    return ()


def _check_routes(conn: Connection, spec: Pipeline, txid: int) -> None:
    """Raise NotRevisable if a replay would delete a sink's rows because their topic has lost its route."""
    line = read_line(conn, spec.name) if spec.routes else None
    if line is None or set(line.topics.names) <= set(spec.source.names):
        return
    applied = newest_whole(conn, spec.name, txid, State.COMMITTED)
    parts = cut_of(conn, applied, applied.epoch) if applied else ()
    topics = {each.topic for part in parts for each in read_ranges(line.topics, part) if len(each)}
    if not (unrouted := topics - set(spec.source.names)):
        return
    emptied = {sink.name for route in spec.routes if route.source.title not in topics for sink in route.sinks}
    for sink in (each for each in sinks_of(spec) if each.name in emptied):
        if (before := voted_of(conn, spec.name, sink, txid)) and before.rows:
            raise NotRevisable(
                f"{spec.name}: transaction {txid}: the spec has no route for {', '.join(map(repr, sorted(unrouted)))}, "
                f"so a replay would delete rows of {sink.name}; the previous result remains. Restore the route first"
            )


def _check_committers(spec: Pipeline, txid: int, advice: str = "") -> None:
    where = f"{spec.name}: transaction {txid}"
    for committer in spec.committers:
        if not committer.revisable:
            raise NotRevisable(
                f"{where} cannot be replayed or released, because committer {committer.function} is not revisable; "
                f"the previous result remains{advice}"
            )


def _check_destinations(conn: Connection, spec: Pipeline, txid: int) -> None:
    """NotRevisable where a destination has got what was applied of the transaction, and cannot take it back."""
    # By the ledger: the process that revises may have another spec.
    irrevocable = [of for of in steps.destinations_of(conn, spec.name) if not of.can_revise]
    for of in irrevocable:
        # Detaching does not help where the destination has the only copy of the rows.
        if (
            of.direct
            and any(sink.name == of.sink for sink in spec.sinks)
            and newest_applied(conn, spec.name, txid) is not None
        ):
            raise NotRevisable(
                f"{spec.name}: transaction {txid}: {of.destination} is not revisable, so its rows cannot be replaced; "
                "the previous result remains"
            )
    fixed = [of for of in irrevocable if of.is_attached]
    if fixed and newest_applied(conn, spec.name, txid) is not None:
        raise NotRevisable(
            f"{spec.name}: transaction {txid}: {fixed[0].destination} cannot replace rows that were already "
            "delivered; the previous result remains. Detach it to replay the transaction without it"
        )


def check_cut(conn: Connection, newest: Transaction) -> None:
    """NotRevisable if nothing of the transaction was ever to be read: it stands for lost records."""
    mine = (slices.c.pipeline == newest.pipeline, slices.c.txid == newest.txid, slices.c.epoch == newest.epoch)
    if not conn.execute(select(exists(select(slices.c.slice).where(*mine)))).scalar_one():
        raise NotRevisable(
            f"{newest.pipeline}: transaction {newest.txid} covers only records that were accepted as lost, so there "
            "is nothing to read"
        )
