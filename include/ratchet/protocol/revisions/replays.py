"""The queue of replays and releases that are requested but not yet begun."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache

from sqlalchemy import ColumnElement, Connection, Executable, case, delete, exists, func, or_, select, true, update
from sqlalchemy.dialects.postgresql import insert

from ratchet.errors import NotRevisable
from ratchet.ledger import history
from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.requests import among, within
from ratchet.ledger.rows import Line, Replay, Transaction
from ratchet.ledger.schema import replays, requests, transactions
from ratchet.ledger.states import State
from ratchet.ledger.times.cutoff import LATE
from ratchet.ledger.transactions import is_newest, is_unfinished, newest_revision, read_transaction
from ratchet.ledger.work import Claim, Run
from ratchet.protocol.kept import offline
from ratchet.protocol.revise import release, revise
from ratchet.protocol.revisions import fills
from ratchet.protocol.revisions.retained_offsets import RetainedOffsets
from ratchet.spec.pipeline import Pipeline

ASKED = "replay"
"""The history event for a requested replay."""
RELEASE = "release"
"""The history event for a requested release."""
LARGE_RECORDS = 1_000_000
"""A replay of this size may start beside one other, because its commit uses only one of the database's cores."""


def enqueue(
    conn: Connection,
    spec: Pipeline,
    txids: Iterable[int],
    who: str,
    why: str,
    releases: str | None = None,
    *,
    accept_loss: bool = False,
    for_backfill: bool = False,
) -> list[int]:
    """Queue a replay of each transaction, and return the txids whose entries are new or changed, in order.

    With `releases`, queue a release of the dead letters whose errors contain that text. A transaction has at most one
    entry. A replay replaces a release, whose records it also processes, and a release of all dead letters replaces a
    filtered one. A replay with `accept_loss` replaces one without. Otherwise the existing entry remains.
    Cancelling a Backfill cancels its runs' entries, so an entry that it shares always names the other requester.

    The requester's code version is stored. No process can tell which of two versions is newer, so a run uses its own
    code and reports a difference. The caller holds the pipeline's lock and has checked that replays are possible.
    """
    added: list[int] = []
    code = spec.code_hash
    covers_existing = {None: true(), "": replays.c.releases.is_not(None)}.get(releases, replays.c.releases == releases)
    differs = or_(replays.c.code_hash != code, replays.c.releases.is_distinct_from(releases))
    if accept_loss:
        differs |= ~replays.c.accept_loss
    txids = sorted(txids, reverse=fills.is_newest_first(conn, spec))
    adopt(conn, spec.name, txids, who, why)
    c = replays.c
    changes: dict[str, object] = {"at": func.clock_timestamp(), "late": c.late & c.given_up.is_(None)}
    changes["fills_gaps"] = c.fills_gaps & c.given_up.is_(None)
    if for_backfill:
        is_free = c.given_up.is_not(None)
        changes |= {"who": case((is_free, who), else_=c.who), "reason": case((is_free, why), else_=c.reason)}
    for txid in txids:
        values = {
            "who": who,
            "reason": why,
            "code_hash": code,
            "releases": releases,
            "given_up": None,
            "accept_loss": accept_loss,
        }
        statement = insert(replays).values(pipeline=spec.name, txid=txid, **values)
        upsert = statement.on_conflict_do_update(
            index_elements=["pipeline", "txid"],
            set_={**values, **changes},
            where=or_(replays.c.given_up.is_not(None), covers_existing & differs),
        )
        if conn.execute(upsert.returning(replays.c.txid)).scalar_one_or_none() is None:
            continue
        added.append(txid)
        _record(conn, spec.name, txid, who, why, ASKED if releases is None else RELEASE, code=code)
    return sorted(added)


def adopt(conn: Connection, pipeline: str, txids: Sequence[int], who: str, why: str) -> None:
    """Take over the entries that Backfills have queued for these transactions, so that they outlast a cancellation."""
    r, c = requests.c, replays.c
    run = case((r.clear_number == 0, r.run_id), else_=func.concat(r.run_id, "#", r.clear_number))
    of_backfill = c.who.in_(select(run).where(r.pipeline == pipeline, r.kind == "backfill"))
    shared = update(replays).where(c.pipeline == pipeline, among(c.txid, txids), of_backfill)
    conn.execute(shared.values(who=who, reason=why))


def with_other_release(conn: Connection, pipeline: str, txids: Sequence[int], errors: str) -> set[int]:
    """Select the transactions whose queued release has another filter than `errors`."""
    c = replays.c
    return set(
        conn.scalars(
            select(c.txid).where(*_is_waiting(pipeline), among(c.txid, txids), c.releases.not_in(["", errors]))
        )
    )


def admit_late(conn: Connection, pipeline: str, txids: Sequence[int], who: str, why: str) -> list[int]:
    """Let the queued entries that process all late records of these transactions load them. Returns their txids."""
    c = replays.c
    covers = c.releases.is_(None) | c.releases.in_(["", LATE])
    statement = update(replays).where(*_is_waiting(pipeline), among(c.txid, txids), covers).values(late=True)
    admitted = sorted(conn.scalars(statement.returning(c.txid)))
    for txid in admitted:
        _record(conn, pipeline, txid, who, f"admits late records: {why}", RELEASE)
    return admitted


def fill_accepted_gaps(conn: Connection, pipeline: str, txids: Sequence[int]) -> None:
    """Let the queued and running replays of these transactions fill accepted gaps. Needs the pipeline's lock."""
    conn.execute(update(replays).where(*_is_queued(pipeline, txids)).values(fills_gaps=True))
    c = transactions.c
    running = *_is_running(pipeline), among(c.txid, txids), c.releases.is_(None)
    conn.execute(update(transactions).where(*running).values(fills_gaps=True))


def cancel_queued(conn: Connection, pipeline: str, first: int, last: int, who: str, why: str) -> list[int]:
    """Cancel the queued entries of transactions `first` to `last`, and return their txids in order."""
    conditions = (replays.c.pipeline == pipeline, replays.c.txid.between(first, last))
    cancelled = sorted(conn.execute(delete(replays).where(*conditions).returning(replays.c.txid)).scalars())
    for txid in cancelled:
        _record(conn, pipeline, txid, who, f"cancelled: {why}")
    return cancelled


def first(conn: Connection, pipeline: str, *, without_kafka: bool = False) -> Replay | None:
    """Return the oldest queued entry."""
    is_in_ledger = replays.c.releases.is_not(None) | offline.has_manifest(pipeline, replays.c.txid)
    conditions = (*_is_waiting(pipeline), *([is_in_ledger] if without_kafka else []))
    return Replay.one_or_none(conn.execute(select(replays).where(*conditions).order_by(replays.c.id).limit(1)))


def is_queued(conn: Connection, pipeline: str, txid: int) -> bool:
    """Return whether a replay, rather than a release, of this transaction is queued."""
    query = select(replays.c.txid).where(*_is_waiting(pipeline), replays.c.txid == txid, replays.c.releases.is_(None))
    return conn.execute(select(exists(query))).scalar_one()


def waiting(conn: Connection, pipeline: str) -> int:
    """Count the queued replays and releases."""
    return sum(waiting_of(conn, [pipeline]).get(pipeline, (0, 0)))


def waiting_of(conn: Connection, names: Collection[str]) -> dict[str, tuple[int, int]]:
    """Return the numbers of queued (replays, releases) for each pipeline that has any."""
    c = replays.c
    query = select(c.pipeline, func.count(), func.count(c.releases)).where(c.pipeline.in_(names), c.given_up.is_(None))
    return {name: (count - releases, releases) for name, count, releases in conn.execute(query.group_by(c.pipeline))}


def given_up(conn: Connection, names: Collection[str]) -> list[Replay]:
    """Return the entries that could not be started and have not been requested again."""
    query = select(replays).where(replays.c.pipeline.in_(names), replays.c.given_up.is_not(None))
    return Replay.all(conn.execute(query.order_by(replays.c.pipeline, replays.c.txid)))


def why_given_up(conn: Connection, pipeline: str, txid: int) -> str | None:
    """Return why the queued replay of a transaction could not be started."""
    c = replays.c
    return conn.scalar(select(c.given_up).where(c.pipeline == pipeline, c.txid == txid, c.releases.is_(None)))


def committed_with_other_code(conn: Connection, names: Collection[str]) -> list[Transaction]:
    """Return the committed revisions that ran with other code than requested, unless a replay has replaced them."""
    c, newer = transactions.c, transactions.alias("newer")
    same = (newer.c.pipeline == c.pipeline, newer.c.txid == c.txid, newer.c.revision > c.revision)
    replaced = select(newer.c.txid).where(*same, newer.c.state == State.COMMITTED, newer.c.releases.is_(None))
    # PostgreSQL expects almost every row to differ, but knows how few were asked for.
    conditions = (
        c.pipeline.in_(names),
        c.asked_code.is_not(None),
        c.asked_code != c.code_hash,
        c.state == State.COMMITTED,
    )
    return Transaction.all(
        conn.execute(select(transactions).where(*conditions, ~exists(replaced)).order_by(c.pipeline, c.txid))
    )


def is_in_progress(conn: Connection, pipeline: str, *, besides: int | None = None) -> bool:
    """Return whether a revision is running or abandoned, ignoring those of transaction `besides`."""
    query = select(transactions.c.txid).where(*_is_running(pipeline), transactions.c.txid != (besides or 0))
    return conn.execute(select(exists(query))).scalar_one()


def running(conn: Connection, pipeline: str, txids: Sequence[int]) -> list[Transaction]:
    """Return the revisions of these transactions that have begun, and are neither committed nor given up."""
    query = select(transactions).where(*_is_running(pipeline), among(transactions.c.txid, txids))
    return Transaction.all(conn.execute(query.order_by(transactions.c.txid)))


def queued(conn: Connection, pipeline: str, txids: Sequence[int]) -> list[int]:
    """Select the transactions with a queued replay."""
    return list(conn.execute(select(replays.c.txid).where(*_is_queued(pipeline, txids))).scalars())


def count_queued(conn: Connection, pipeline: str, txids: Sequence[int]) -> int:
    return conn.execute(select(func.count()).where(*_is_queued(pipeline, txids))).scalar_one()


def _first_of(conn: Connection, pipeline: str, txids: Sequence[int]) -> Replay | None:
    """Return the oldest queued replay of these transactions that would not supersede a running revision."""
    return Replay.one_or_none(conn.execute(_first_query(pipeline, tuple(txids))))


@lru_cache(maxsize=4)
def _first_query(pipeline: str, txids: tuple[int, ...]) -> Executable:
    is_free = replays.c.txid.not_in(select(transactions.c.txid).where(*_is_running(pipeline)))
    query = select(replays).where(*_is_queued(pipeline, txids), is_free)
    return query.order_by(replays.c.id).limit(1)


def _is_queued(pipeline: str, txids: Sequence[int]) -> tuple[ColumnElement[bool], ...]:
    # A request asks before each of its transactions, and its txids are mostly consecutive.
    return *_is_waiting(pipeline), replays.c.releases.is_(None), within(replays.c.txid, txids)


def _is_running(pipeline: str) -> tuple[ColumnElement[bool], ...]:
    c = transactions.c
    return c.pipeline == pipeline, is_unfinished(), c.revision > 0, c.halted_at.is_(None), is_newest()


def next_due(conn: Connection, pipeline: str, *, without_kafka: bool = False) -> Replay | None:
    """Return the entry that a run could start now, or None if the queue is empty or has to wait."""
    entry = first(conn, pipeline, without_kafka=without_kafka)
    if entry is None:
        return None
    active = conn.execute(select(transactions.c.txid).where(*_is_running(pipeline)).limit(2)).scalars().all()
    if not active:
        return entry
    if len(active) > 1 or entry.txid in active or entry.releases is not None:
        return None
    return entry if (read_transaction(conn, pipeline, entry.txid).records or 0) >= LARGE_RECORDS else None


def begin_next(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    run: Run,
    retained: RetainedOffsets,
    *,
    without_kafka: bool = False,
    txids: Sequence[int] | None = None,
) -> tuple[tuple[Claim, Replay] | None, list[str]]:
    """Start the next queued revision for `run`. The caller holds the pipeline's lock.

    A run with a request takes one of its `txids`, even while other transactions are being replayed. Use `without_kafka`
    if the topic is gone, to take only releases and kept records. An entry that can no longer be replayed is given up,
    and the history and the pipeline's status show why.

    Returns the claim and its entry, or None if nothing is due, and a message for each entry that was given up.
    """
    messages: list[str] = []
    while (
        entry := next_due(conn, spec.name, without_kafka=without_kafka)
        if txids is None
        else _first_of(conn, spec.name, txids)
    ):
        try:
            claim = _begin(conn, spec, line, entry, run, retained)
        except NotRevisable as error:
            conditions = (replays.c.pipeline == spec.name, replays.c.txid == entry.txid)
            conn.execute(update(replays).where(*conditions).values(given_up=str(error)))
            _record(conn, spec.name, entry.txid, str(run), f"given up: {error}")
            kind = "replay" if entry.releases is None else "release"
            messages.append(f"the {kind} of transaction {entry.txid} requested by {entry.who} was given up: {error}")
            continue
        dequeue(conn, spec.name, entry.txid)
        return (claim, entry), messages
    return None, messages


def _begin(conn: Connection, spec: Pipeline, line: Line, entry: Replay, run: Run, retained: RetainedOffsets) -> Claim:
    if entry.releases is None:
        return begin_replay(conn, spec, line, entry.txid, run, entry, retained)
    return release(
        conn,
        spec,
        line,
        entry.txid,
        run,
        entry.releases,
        asked_code=entry.code_hash,
        late=entry.late,
        accept_loss=entry.accept_loss,
    )


def begin_replay(
    conn: Connection,
    spec: Pipeline,
    line: Line,
    txid: int,
    run: Run,
    entry: Replay | None,
    retained: RetainedOffsets | None,
) -> Claim:
    """Start a replay with the options of the transaction's queue entry, if any. A replay also covers a release."""
    code = entry.code_hash if entry and entry.releases is None else None
    late = accept_loss = fills_gaps = False
    if entry and entry.given_up is None:
        late, accept_loss, fills_gaps = entry.late, entry.accept_loss, entry.fills_gaps
    return revise(
        conn,
        spec,
        line,
        txid,
        run,
        asked_code=code,
        late=late,
        accept_loss=accept_loss,
        fills_gaps=fills_gaps,
        retained=retained,
    )


def dequeue(conn: Connection, pipeline: str, txid: int) -> Replay | None:
    """Remove and return a transaction's entry, because a revision starts."""
    return Replay.one_or_none(_delete_entry(conn, pipeline, txid))


@Prebuilt
def _delete_entry(pipeline: Param, txid: Param) -> Executable:
    conditions = (replays.c.pipeline == pipeline, replays.c.txid == txid)
    return delete(replays).where(*conditions).returning(replays)


def _is_waiting(pipeline: str) -> tuple[ColumnElement[bool], ...]:
    return replays.c.pipeline == pipeline, replays.c.given_up.is_(None)


def _record(conn: Connection, pipeline: str, txid: int, who: str, why: str, move: str = ASKED, **detail: str) -> None:
    newest = newest_revision(conn, pipeline, txid)
    row = read_transaction(conn, pipeline, txid, newest.revision, lock=True)
    history.record(conn, row, who=who, move=move, detail={"why": why, **detail})
