"""The queue of replays, erasures and releases that are requested but not yet begun."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Any

from sqlalchemy import (
    Boolean,
    ColumnElement,
    Connection,
    Executable,
    all_,
    case,
    delete,
    exists,
    func,
    insert,
    select,
    update,
)

from ratchet.errors import NotRevisable
from ratchet.features.corrections import fills
from ratchet.features.corrections.partial import partly_selected
from ratchet.features.corrections.retained_offsets import RetainedOffsets
from ratchet.features.corrections.revise import release, revise
from ratchet.features.kept import offline
from ratchet.ledger import history
from ratchet.ledger.database.name_lists import is_one_of
from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.history import Move
from ratchet.ledger.requests import among, within
from ratchet.ledger.revisions import RevisionKind
from ratchet.ledger.rows import PipelineState, Replay, Transaction
from ratchet.ledger.schema import events, replays, requests, transactions
from ratchet.ledger.states import State
from ratchet.ledger.times.cutoff import LATE
from ratchet.ledger.times.time_range import Period, Periods, covers, to_ranges, union
from ratchet.ledger.transactions import is_newest, is_unfinished, is_whole_row, newest_revision, read_transaction
from ratchet.ledger.work import Claim, Run
from ratchet.spec.pipeline import Pipeline

STEP = 200
"""The number of transactions to queue per acquisition of the commit lock."""
ASKED = "replay"
"""The history event for a requested replay."""
RELEASE = "release"
"""The history event for a requested release."""
_PERIODS = "periods"
"""The entry of such an event with the requested dates."""
_ENTRY, _WITHDRAWN = "entry", "withdrawn"
"""Its entries with the id in the queue, and with the mark of a cancelled Backfill."""

_IS_ERASURE = func.isempty(replays.c.periods, type_=Boolean).is_(True)
_IS_WHOLE = replays.c.releases.is_(None) & replays.c.periods.is_(None)
IN_ORDER = _IS_ERASURE.desc(), replays.c.id
"""Erasures go first, so that they do not depend on the success of a replay."""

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
    periods: Periods | None = None,
) -> list[int]:
    """Queue a replay of each transaction, and return the txids whose entries are new or changed, in order.

    With `periods`, the replay selects only their records, and without any period it is an erasure. With `releases`,
    queue a release of the dead letters whose errors contain that text. A transaction has at most one entry of each
    kind. Periods merge. A replay of all records absorbs them and a release, and a release of all dead letters replaces
    a filtered one. The history has each requester's dates, so that a cancelled Backfill can `withdraw` its own.

    The requester's code version is stored. No process can tell which of two versions is newer, so a run uses its own
    code and reports a difference. The caller holds the pipeline's lock and has checked that replays are possible.
    """
    c, kind, code = replays.c, RevisionKind.of(releases=releases, periods=periods).noun, spec.code_hash
    ids, new = dict[int, int](), list[dict[str, Any]]()
    dates = {} if periods is None else {_PERIODS: [[p.start.isoformat(), p.end.isoformat()] for p in periods]}
    txids = sorted(txids, reverse=fills.is_newest_first(conn, spec))
    if kind != "erasure":
        adopt(conn, spec.name, txids, who, why)
    stored = Replay.all(conn.execute(select(replays).where(c.pipeline == spec.name, among(c.txid, txids))))
    # A batch may have computed these before this request, and finds out by the time.
    if kind != "erasure" and any(each.is_whole for each in stored):
        conn.execute(update(replays).where(*_is_queued(spec.name, txids), _IS_WHOLE).values(at=func.clock_timestamp()))
    entries, partly = (
        {(each.txid, each.kind.noun): each for each in stored},
        partly_selected(conn, spec, txids, periods),
    )
    for txid in txids:
        values: dict[str, Any] = {"who": who, "reason": why, "code_hash": code, "releases": releases}
        values |= {"periods": periods if txid in partly else None, "accept_loss": accept_loss}
        existing, replay = entries.get((txid, kind)), entries.get((txid, "replay"))
        if kind == "release" and replay and replay.periods is None and replay.given_up is None:
            continue
        if existing and existing.given_up is not None:
            _remove(conn, existing)
            existing = None
        if existing:
            if (changes := _merged(existing, values)) is None:
                known = _requesters(conn, existing)
                if (periods or any(known.values())) and not covers(known.get(who, ()), periods):
                    _record(conn, spec.name, txid, who, why, ASKED, **{_ENTRY: existing.id}, **dates)
                continue
            values |= changes | ({"who": existing.who, "reason": existing.reason} if for_backfill else {})
        if kind == "replay" and values["periods"] is None and (release := entries.get((txid, "release"))):
            if release.given_up is None:
                values |= {"late": True} if release.late else {}
                values |= {"who": release.who, "reason": release.reason} if for_backfill else {}
            _remove(conn, release)
        values["periods"] = to_ranges(values["periods"])
        if existing:
            conn.execute(update(replays).where(*_is(existing)).values(at=func.clock_timestamp(), **values))
            ids[txid] = existing.id
        else:
            new.append({"pipeline": spec.name, "txid": txid, "late": False, **values})
    if new:
        inserting = insert(replays).returning(c.txid, c.id, sort_by_parameter_order=True)
        ids |= {txid: number for txid, number in conn.execute(inserting, new)}
    move, t = ASKED if releases is None else RELEASE, transactions.c
    newest = select(transactions).where(t.pipeline == spec.name, within(t.txid, sorted(ids)), is_newest())
    rows = Transaction.all(conn.execute(newest.order_by(t.txid).with_for_update())) if ids else []
    history.record_all(
        conn, [(row, [Move(who, move, {"why": why, "code": code, _ENTRY: ids[row.txid], **dates})]) for row in rows]
    )
    return sorted(ids)


def _merged(entry: Replay, new: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the values that differ from a new request's once it joins a waiting entry, or None if it adds nothing."""
    is_same_code = entry.code_hash == new["code_hash"]
    if new["releases"] not in (None, "", entry.releases):
        return None
    periods = _joined([entry.periods, new["periods"]])
    # An accepted loss applies only to the code and the records that it was accepted for.
    earlier = entry.accept_loss and is_same_code and entry.releases == new["releases"]
    accepted = [each for each, flag in ((entry.periods, earlier), (new["periods"], new["accept_loss"])) if flag]
    accept_loss = len(accepted) > 1 or any(covers(each, periods) for each in accepted)
    is_same = is_same_code and (entry.releases, entry.periods, entry.accept_loss) == (
        new["releases"],
        periods,
        accept_loss,
    )
    return None if is_same else {"periods": periods, "accept_loss": accept_loss}


def last_requested(conn: Connection, pipeline: str, txid: int) -> Periods | None:
    """Return the periods of the newest request for a replay or an erasure of a transaction."""
    e = events.c
    query = select(e.detail[_PERIODS]).where(e.pipeline == pipeline, e.txid == txid, e.move == ASKED)
    dates = conn.scalar(query.where(e.detail.has_key("code")).order_by(e.id.desc()).limit(1))
    return _parse(dates)


def _parse(dates: Sequence[Sequence[str]] | None) -> Periods | None:
    return None if dates is None else tuple(Period(*map(datetime.fromisoformat, each)) for each in dates)


def _requesters(conn: Connection, entry: Replay) -> dict[str, Periods | None]:
    """Return the periods that each requester of an entry has asked for, unless it has withdrawn them."""
    e, result = events.c, dict[str, Periods | None]()
    own = e.pipeline == entry.pipeline, e.txid == entry.txid, e.move == ASKED, e.detail.contains({_ENTRY: entry.id})
    for who, detail in conn.execute(select(e.who, e.detail).where(*own).order_by(e.id)):
        earlier = result.pop(who, ())
        if _WITHDRAWN not in detail:
            result[who] = _joined([earlier, _parse(detail.get(_PERIODS))])
    return result


def _joined(requests: Collection[Periods | None]) -> Periods | None:
    return None if None in requests else union(period for each in requests for period in each or ())


def withdraw(conn: Connection, pipeline: str, txid: int, who: str, why: str) -> bool:
    """Reduce a queued replay to the records that others have requested, and return whether that cancels it."""
    c = replays.c
    query = select(replays).where(*_is_waiting(pipeline), c.txid == txid, c.releases.is_(None), ~_IS_ERASURE)
    if (entry := Replay.one_or_none(conn.execute(query))) is None:
        return False
    known = _requesters(conn, entry)
    others = {name: periods for name, periods in known.items() if name != who}
    # Otherwise it also stands for a release or a cleared run, which need all records.
    if entry.who != who and not {who, entry.who} <= known.keys():
        return False
    if others:
        values = {"periods": to_ranges(_joined(others.values())), "who": entry.who if entry.who != who else min(others)}
        conn.execute(update(replays).where(*_is(entry)).values(values))
    else:
        _remove(conn, entry)
    _record(conn, pipeline, txid, who, f"cancelled: {why}", ASKED, **{_ENTRY: entry.id, _WITHDRAWN: True})
    return not others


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
    has_all = _IS_WHOLE | c.releases.in_(["", LATE])
    statement = update(replays).where(*_is_waiting(pipeline), among(c.txid, txids), has_all).values(late=True)
    admitted = sorted(conn.scalars(statement.returning(c.txid)))
    for txid in admitted:
        _record(conn, pipeline, txid, who, f"admits late records: {why}", RELEASE)
    return admitted


def fill_accepted_gaps(conn: Connection, pipeline: str, txids: Sequence[int]) -> None:
    """Let the queued and running replays of these transactions fill accepted gaps. Needs the pipeline's lock."""
    conn.execute(update(replays).where(*_is_queued(pipeline, txids), _IS_WHOLE).values(fills_gaps=True))
    c = transactions.c
    running = *_is_running(pipeline), among(c.txid, txids), is_whole_row()
    conn.execute(update(transactions).where(*running).values(fills_gaps=True))


def cancel_queued(conn: Connection, pipeline: str, first: int, last: int, who: str, why: str) -> list[int]:
    """Cancel the queued entries of transactions `first` to `last`, and return their txids in order."""
    c = replays.c
    conditions = c.pipeline == pipeline, c.txid.between(first, last)
    cancelled = sorted(set(conn.execute(delete(replays).where(*conditions).returning(c.txid)).scalars()))
    for txid in cancelled:
        _record(conn, pipeline, txid, who, f"cancelled: {why}")
    return cancelled


def first(conn: Connection, pipeline: str, *, without_kafka: bool = False) -> Replay | None:
    """Return the next queued entry."""
    is_in_ledger = replays.c.releases.is_not(None) | offline.has_manifest(pipeline, replays.c.txid)
    conditions = (*_is_waiting(pipeline), *([is_in_ledger] if without_kafka else []))
    return Replay.one_or_none(conn.execute(select(replays).where(*conditions).order_by(*IN_ORDER).limit(1)))


def is_queued(conn: Connection, pipeline: str, txid: int) -> bool:
    """Return whether a replay of all records of this transaction is queued."""
    query = select(replays.c.txid).where(*_is_waiting(pipeline), replays.c.txid == txid, _IS_WHOLE)
    return conn.execute(select(exists(query))).scalar_one()


def waiting(conn: Connection, pipeline: str) -> int:
    """Count the queued replays and releases."""
    return sum(waiting_of(conn, [pipeline]).get(pipeline, (0, 0)))


def waiting_of(conn: Connection, names: Collection[str]) -> dict[str, tuple[int, int]]:
    """Return the numbers of queued (replays, releases) for each pipeline that has any."""
    c = replays.c
    query = select(c.pipeline, func.count(), func.count(c.releases)).where(
        is_one_of(c.pipeline, names), c.given_up.is_(None)
    )
    return {name: (count - releases, releases) for name, count, releases in conn.execute(query.group_by(c.pipeline))}


def given_up(conn: Connection, names: Collection[str]) -> list[Replay]:
    """Return the entries that could not be started and have not been requested again."""
    query = select(replays).where(is_one_of(replays.c.pipeline, names), replays.c.given_up.is_not(None))
    return Replay.all(conn.execute(query.order_by(replays.c.pipeline, replays.c.txid)))


def why_given_up(conn: Connection, pipeline: str, txid: int) -> str | None:
    """Return why the queued replay of a transaction could not be started."""
    c = replays.c
    return conn.scalar(select(func.max(c.given_up)).where(c.pipeline == pipeline, c.txid == txid, c.releases.is_(None)))


def committed_with_other_code(conn: Connection, names: Collection[str]) -> list[Transaction]:
    """Return the committed revisions that ran with other code than requested, unless a replay has replaced them."""
    c, newer = transactions.c, transactions.alias("newer")
    same = (newer.c.pipeline == c.pipeline, newer.c.txid == c.txid, newer.c.revision > c.revision)
    replaced = select(newer.c.txid).where(*same, newer.c.state == State.COMMITTED, newer.c.releases.is_(None))
    replaced = replaced.where(newer.c.owners.is_(None) | (c.revision != all_(newer.c.owners)))
    # PostgreSQL expects almost every row to differ, but knows how few were asked for.
    conditions = (
        is_one_of(c.pipeline, names),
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


def queued(conn: Connection, pipeline: str, txids: Sequence[int], *, whole: bool = False) -> list[int]:
    """Select the transactions with a queued replay or erasure, or only those with a `whole` replay."""
    query = select(replays.c.txid).where(*_is_queued(pipeline, txids), *([_IS_WHOLE] if whole else []))
    return list(conn.scalars(query.distinct()))


def count_queued(conn: Connection, pipeline: str, txids: Sequence[int]) -> int:
    return conn.execute(select(func.count()).where(*_is_queued(pipeline, txids))).scalar_one()


def _first_of(conn: Connection, pipeline: str, txids: Sequence[int]) -> Replay | None:
    """Return the oldest queued replay of these transactions that would not supersede a running revision."""
    return Replay.one_or_none(conn.execute(_first_query(pipeline, tuple(txids))))


@lru_cache(maxsize=4)
def _first_query(pipeline: str, txids: tuple[int, ...]) -> Executable:
    is_free = replays.c.txid.not_in(select(transactions.c.txid).where(*_is_running(pipeline)))
    query = select(replays).where(*_is_queued(pipeline, txids), is_free)
    return query.order_by(*IN_ORDER).limit(1)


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
    if len(active) > 1 or entry.txid in active or entry.is_release:
        return None
    return entry if (read_transaction(conn, pipeline, entry.txid).records or 0) >= LARGE_RECORDS else None


def begin_next(
    conn: Connection,
    spec: Pipeline,
    state: PipelineState,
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
            claim = _begin(conn, spec, state, entry, run, retained)
        except NotRevisable as error:
            conn.execute(update(replays).where(*_is(entry)).values(given_up=str(error)))
            _record(conn, spec.name, entry.txid, str(run), f"given up: {error}")
            subject = f"the {entry.kind.noun} of transaction {entry.txid}"
            messages.append(f"{subject} requested by {entry.who} was given up: {error}")
            continue
        _remove(conn, entry)
        return (claim, entry), messages
    return None, messages


def _begin(
    conn: Connection, spec: Pipeline, state: PipelineState, entry: Replay, run: Run, retained: RetainedOffsets
) -> Claim:
    if entry.releases is None:
        code = None if entry.is_erasure else entry.code_hash
        options = {"late": entry.late, "accept_loss": entry.accept_loss, "fills_gaps": entry.fills_gaps}
        return revise(
            conn, spec, state, entry.txid, run, asked_code=code, retained=retained, periods=entry.periods, **options
        )
    return release(
        conn,
        spec,
        state,
        entry.txid,
        run,
        entry.releases,
        asked_code=entry.code_hash,
        late=entry.late,
        accept_loss=entry.accept_loss,
    )


def begin_whole(
    conn: Connection, spec: Pipeline, state: PipelineState, txid: int, run: Run, retained: RetainedOffsets | None
) -> Claim:
    """Start a replay of all records at once. It takes the place of a queued replay or release, and their options."""
    c = replays.c
    absorbed = delete(replays).where(c.pipeline == spec.name, c.txid == txid, ~_IS_ERASURE).returning(replays)
    entries = Replay.all(conn.execute(absorbed))
    code = next((each.code_hash for each in entries if not each.is_release), None)
    waiting = [each for each in entries if each.given_up is None and each.periods is None]
    options = {name: any(getattr(each, name) for each in waiting) for name in ("late", "accept_loss", "fills_gaps")}
    return revise(conn, spec, state, txid, run, asked_code=code, retained=retained, periods=None, **options)


def dequeue_erasure(conn: Connection, pipeline: str, txid: int) -> None:
    """Remove the entry of an erasure that another revision has carried out."""
    conn.execute(delete(replays).where(replays.c.pipeline == pipeline, replays.c.txid == txid, _IS_ERASURE))


def _remove(conn: Connection, entry: Replay) -> None:
    _delete_entry(conn, entry.pipeline, entry.id)


@Prebuilt
def _delete_entry(pipeline: Param, number: Param) -> Executable:
    return delete(replays).where(replays.c.pipeline == pipeline, replays.c.id == number)


def _is(entry: Replay) -> tuple[ColumnElement[bool], ...]:
    return replays.c.pipeline == entry.pipeline, replays.c.id == entry.id


def _is_waiting(pipeline: str) -> tuple[ColumnElement[bool], ...]:
    return replays.c.pipeline == pipeline, replays.c.given_up.is_(None)


def _record(
    conn: Connection, pipeline: str, txid: int, who: str, why: str, move: str = ASKED, **detail: object
) -> None:
    newest = newest_revision(conn, pipeline, txid)
    row = read_transaction(conn, pipeline, txid, newest.revision, lock=True)
    history.record(conn, row, who=who, move=move, detail={"why": why, **detail})
