"""Steps: commits in the order in which destinations get them, and how far each destination has come."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import datetime
from functools import lru_cache
from itertools import groupby
from secrets import randbits
from typing import Any

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Connection,
    Executable,
    Select,
    and_,
    any_,
    exists,
    func,
    insert,
    select,
    update,
)

from ratchet.ledger import lags
from ratchet.ledger.database.name_lists import is_one_of
from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.refusals import Refusal, Skip
from ratchet.ledger.rows import DestinationRow, PipelineState, StepRow, Transaction
from ratchet.ledger.schema import destinations, gaps, pipelines, steps, transactions

ABANDONED_UNTIL = "abandoned_until"
"""The detail of a removed direct sink's open gap: the last sequence number that retention does not wait for."""
_RELEASED = destinations.c.restart.concat({"holds_retention": False})


def record(conn: Connection, *rows: Transaction) -> bool:
    """Number the commits of transactions or revisions, where their pipeline has destinations; the caller has the lock.

    It is part of the decision: of a commit that has no number no destination would ever hear. Whether there are any the
    ledger says, as the process that commits may have another spec. Returns whether there are.
    """
    last = _next_steps(conn, rows[0].pipeline, len(rows)).scalar_one_or_none()
    if last is not None:
        values = [
            {"pipeline": row.pipeline, "step": step, "token": new_token(), "txid": row.txid, "revision": row.revision}
            for step, row in enumerate(rows, last - len(rows) + 1)
        ]
        conn.execute(insert(steps), values)
    return last is not None


def record_erasure(conn: Connection, pipeline: str, txid: int, sinks: Sequence[str]) -> StepRow:
    """Number an erasure for delivery. The caller has the lock, and the pipeline has destinations.

    `txid` is the transaction that an Append has erased rows of, or the last committed one for an erasure by key. The
    negative revision identifies the step's key log, and matches no commit.
    """
    step = _next_steps(conn, pipeline, 1).scalar_one()
    values = {"step": step, "token": new_token(), "txid": txid, "revision": -step, "erased_from": list(sinks)}
    return StepRow.one(conn.execute(insert(steps).values(pipeline=pipeline, **values).returning(steps)))


@Prebuilt
def _next_steps(pipeline: Param, count: Param) -> Executable:
    # Also where all are detached: the one that is attached again has to know what it has missed.
    mine = exists().where(destinations.c.pipeline == pipeline)
    numbered = update(pipelines).where(pipelines.c.pipeline == pipeline, mine).values(step=pipelines.c.step + count)
    return numbered.returning(pipelines.c.step)


def new_token() -> int:
    """A random number that no other step or start has; above 0, as PostgreSQL's bigint."""
    return randbits(62) + 1


def behind(conn: Connection, state: PipelineState) -> DestinationRow | None:
    """Return a destination whose delivery the next commit must wait for. The caller has the lock."""
    lacking = [each for each in destinations_of(conn, state.pipeline) if each.is_attached and each.step < state.step]
    return next(iter(lags.excluding(conn, lacking)), None)


def is_behind(conn: Connection, pipeline: str) -> bool:
    """Whether an attached destination lacks a step at this moment, even one that may lag."""
    lacks = and_(*_attached(pipeline), pipelines.c.pipeline == pipeline, destinations.c.step < pipelines.c.step)
    return conn.execute(select(exists().where(lacks))).scalar_one()


def unpublished(
    conn: Connection, pipeline: str, address: str | None = None, *, abandoned: bool = True
) -> list[Transaction]:
    """Return the commits that a direct destination, or any of them, is not known to have published, in their order.

    `abandoned=False` omits the abandoned commits of detached destinations.
    """
    of, t = destinations.c, transactions.c
    lacks = (of.pipeline == pipeline, of.direct, of.step < steps.c.step, t.applied.has_key(of.sink))
    lacks += () if address is None else (of.destination == address,)
    lacks += () if abandoned else (of.detached_at.is_(None) | ~_abandoned(of.destination),)
    wanted = () if address is None else (of.destination == address,)
    oldest = select(func.min(of.step)).where(of.pipeline == pipeline, of.direct, *wanted).scalar_subquery()
    same = and_(t.pipeline == steps.c.pipeline, t.txid == steps.c.txid, t.revision == steps.c.revision)
    query = select(transactions).join(steps, same).where(steps.c.pipeline == pipeline, steps.c.step > oldest)
    return Transaction.all(conn.execute(query.where(exists().where(*lacks)).order_by(steps.c.step)))


def is_abandoned(conn: Connection, step: StepRow, address: str) -> bool:
    """Whether the pipeline has continued without publishing a commit to a direct destination."""
    query = select(steps.c.step).where(steps.c.pipeline == step.pipeline, steps.c.step == step.step)
    return conn.execute(query.where(_abandoned(address))).first() is not None


def _abandoned(address: str | ColumnElement[str]) -> ColumnElement[bool]:
    c = gaps.c
    covers = c.pipeline == steps.c.pipeline, c.detail[ABANDONED_UNTIL].astext.cast(BigInteger) >= steps.c.step
    return exists().where(*covers, c.destination == address).correlate_except(gaps)


def published_until(conn: Connection, state: PipelineState) -> int:
    """Return the last txid that retention may pass.

    A transaction with unpublished files must stay replayable in case of loss, and one that is committed during a
    rebuild must stay deliverable.
    """
    restart = destinations.c.restart
    holds = destinations.c.pipeline == state.pipeline, restart["holds_retention"].as_boolean()
    oldest = select(func.min(restart["step"].astext.cast(BigInteger))).where(*holds).scalar_subquery()
    awaited = conn.scalars(select(steps.c.txid).where(steps.c.pipeline == state.pipeline, steps.c.step > oldest))
    txids = [*awaited, *(row.txid for row in unpublished(conn, state.pipeline, abandoned=False))]
    return min(txids, default=state.head + 1) - 1


def delivered_until(conn: Connection, state: PipelineState) -> int:
    """Return the last txid before the first with a commit that an attached destination lacks."""
    oldest = select(func.min(destinations.c.step)).where(*_attached(state.pipeline)).scalar_subquery()
    pending = select(steps.c.txid).where(steps.c.pipeline == state.pipeline, steps.c.step > oldest)
    return min((txid - 1 for txid in conn.execute(pending).scalars()), default=state.head)


def destinations_of(conn: Connection, pipeline: str) -> list[DestinationRow]:
    """All that the ledger knows of a pipeline, in the order of their addresses."""
    return DestinationRow.all(conn.execute(_destinations_query(pipeline)))


@lru_cache(maxsize=256)
def _destinations_query(pipeline: str) -> Select[Any]:
    return select(destinations).where(destinations.c.pipeline == pipeline).order_by(destinations.c.destination)


def destinations_of_all(conn: Connection, pipelines: Sequence[str]) -> dict[str, list[DestinationRow]]:
    """{pipeline: all that the ledger knows of it}, of those that have any."""
    found = select(destinations).where(is_one_of(destinations.c.pipeline, pipelines))
    rows = DestinationRow.all(conn.execute(found.order_by(destinations.c.pipeline, destinations.c.destination)))
    return {pipeline: [*of] for pipeline, of in groupby(rows, key=lambda row: row.pipeline)}


def lacking(conn: Connection, pipelines: Sequence[str]) -> dict[tuple[str, str], datetime]:
    """{(pipeline, destination): when the first step was decided that it lacks}, of those that lack any."""
    of = destinations.c
    next_one = and_(steps.c.pipeline == of.pipeline, steps.c.step == of.step + 1)
    query = (
        select(of.pipeline, of.destination, steps.c.at).join(steps, next_one).where(is_one_of(of.pipeline, pipelines))
    )
    return {(pipeline, destination): at for pipeline, destination, at in conn.execute(query)}


def destination(conn: Connection, pipeline: str, address: str, *, lock: bool = False) -> DestinationRow | None:
    """One of them; None if there is none."""
    query = select(destinations).where(destinations.c.pipeline == pipeline, destinations.c.destination == address)
    return DestinationRow.one_or_none(conn.execute(query.with_for_update() if lock else query))


def step_of(conn: Connection, pipeline: str, number: int) -> StepRow | None:
    """A step by its number; None where there is none, or it is pruned."""
    return StepRow.one_or_none(conn.execute(select(steps).where(steps.c.pipeline == pipeline, steps.c.step == number)))


def has_earlier(conn: Connection, of: StepRow) -> bool:
    """Whether another step of the same transaction was decided before."""
    same = (steps.c.pipeline == of.pipeline, steps.c.txid == of.txid, steps.c.step < of.step)
    return conn.execute(select(exists().where(*same))).scalar_one()


def is_erased_later(conn: Connection, of: StepRow, sink: str) -> bool:
    """Whether a later step erases rows of the same transaction from an Append."""
    c = steps.c
    later = c.pipeline == of.pipeline, c.txid == of.txid, c.revision < -of.step, any_(c.erased_from) == sink
    return conn.execute(select(exists().where(*later))).scalar_one()


def register(conn: Connection, state: PipelineState | None, named: Mapping[str, object]) -> DestinationRow:
    """Have a destination get what is decided from now on; the caller has the lock. `named` is what the spec says of it:
    pipeline, destination, sink, can_revise, direct.
    """
    after = {"step": state.step if state else 0, "since": state.head if state else 0}
    statement = insert(destinations).values(**named, **after, token=new_token())
    return DestinationRow.one(conn.execute(statement.returning(destinations)))


def declare(conn: Connection, pipeline: str, address: str, *, can_revise: bool) -> None:
    """Note whether rows that a destination has can give way, by the spec that is deployed now."""
    c = destinations.c
    other = (c.pipeline == pipeline, c.destination == address, c.can_revise != can_revise)
    conn.execute(update(destinations).where(*other).values(can_revise=can_revise))


def started(conn: Connection, of: DestinationRow) -> None:
    """Note that a destination has its first mark."""
    conn.execute(update(destinations).where(*_is(of)).values(started=True))


def reached(conn: Connection, of: DestinationRow, step: int, token: int) -> None:
    """Note that a destination has a step of this ledger: never one before what is known of it.

    A late follower may know a step that a restored ledger has lost; and where it is detached nobody asks.
    """
    known = exists().where(steps.c.pipeline == of.pipeline, steps.c.step == step, steps.c.token == token)
    forward = (*_is(of), destinations.c.detached_at.is_(None), destinations.c.step < step, known)
    values = {"step": step, "token": token, "reached_at": func.clock_timestamp(), "refusal": None, "restart": _RELEASED}
    conn.execute(update(destinations).where(*forward).values(values))


def release_retention(conn: Connection, of: DestinationRow) -> None:
    """Stop keeping commits deliverable for an `attach` that has ended."""
    conn.execute(update(destinations).where(*_is(of)).values(restart=_RELEASED))


def set_refusal(conn: Connection, of: DestinationRow, refusal: Refusal) -> None:
    """Store a destination's refusal. The caller has locked its row."""
    conn.execute(update(destinations).where(*_is(of)).values(refusal=refusal.to_json()))


def clear_refusals(conn: Connection, pipeline: str) -> None:
    """Remove the pipeline's stored refusals, which may quote values."""
    stored = (destinations.c.pipeline == pipeline, destinations.c.refusal.is_not(None))
    conn.execute(update(destinations).where(*stored).values(refusal=None))


def add_skips(conn: Connection, of: DestinationRow, skips: Sequence[Skip]) -> None:
    """Exclude rows from a destination and clear its refusal. The caller has locked its row."""
    stored = [asdict(skip) for skip in (*of.skips, *skips)]
    conn.execute(update(destinations).where(*_is(of)).values(skips=stored, refusal=None))


def are_there(conn: Connection, pipeline: str, after: int, last: int) -> bool:
    """Whether the ledger has every step behind `after` up to the last."""
    mine = (steps.c.pipeline == pipeline, steps.c.step > after, steps.c.step <= last)
    return conn.execute(select(func.count()).select_from(steps).where(*mine)).scalar_one() == last - after


def has_erasures(conn: Connection, pipeline: str, after: int, last: int) -> bool:
    """Whether a step after `after`, up to `last`, is an erasure."""
    return _has_erasures(conn, pipeline, after, last).scalar_one()


@Prebuilt
def _has_erasures(pipeline: Param, after: Param, last: Param) -> Executable:
    c = steps.c
    return select(exists().where(c.pipeline == pipeline, c.step > after, c.step <= last, c.erased_from.is_not(None)))


def unnumbered(conn: Connection, pipeline: str) -> tuple[int, list[tuple[int, int]]]:
    """(how many steps there are, (txid, revision) of commits behind the first step's that are none)."""
    mine = steps.c.pipeline == pipeline
    count, since = conn.execute(select(func.count(), func.min(steps.c.at)).where(mine)).one()
    if since is None:
        return 0, []
    t = transactions.c
    numbered = exists().where(mine, steps.c.txid == t.txid, steps.c.revision == t.revision)
    lost = select(t.txid, t.revision).where(
        t.pipeline == pipeline, t.applied.is_not(None), t.committed_at > since, ~numbered
    )
    return count, [tuple(row) for row in conn.execute(lost.order_by(t.txid, t.revision))]


def _attached(pipeline: str) -> tuple[ColumnElement[bool], ...]:
    return destinations.c.pipeline == pipeline, destinations.c.detached_at.is_(None)


def _is(of: DestinationRow) -> tuple[ColumnElement[bool], ...]:
    return destinations.c.pipeline == of.pipeline, destinations.c.destination == of.destination
