"""The Kafka timestamps that each transaction covers, and the transactions that cover a period."""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import Connection, and_, delete, exists, func, or_, select
from sqlalchemy.dialects.postgresql import insert

from ratchet.ledger.period import Period
from ratchet.ledger.rows import Line, Prune, Transaction
from ratchet.ledger.schema import prunes, slices, time_ranges, transactions
from ratchet.ledger.states import State
from ratchet.spec.pipeline import Pipeline


@dataclass(frozen=True)
class Overlap:
    """The transactions up to the head that have, or may have, records from a period."""

    committed: tuple[int, ...] = ()
    voided: tuple[int, ...] = ()
    unknown: tuple[int, ...] = ()
    """Committed transactions without a time range that were planned after the period began."""
    pruned: bool = False
    """Whether pruned transactions may have such records."""


def store_from_votes(conn: Connection, row: Transaction) -> None:
    """Store the time range of a prepared epoch, unless a slice voted before votes had timestamps."""
    s = slices.c
    query = (
        select(s.pipeline, s.txid, func.min(s.earliest), func.max(s.latest))
        .where(s.pipeline == row.pipeline, s.txid == row.txid, s.epoch == row.epoch)
        .group_by(s.pipeline, s.txid)
        .having(func.bool_and((s.records == 0) | s.earliest.is_not(None)))
    )
    conn.execute(insert(time_ranges).from_select(time_ranges.c.keys(), query).on_conflict_do_nothing())


def prune(conn: Connection, spec: Pipeline, progress: Prune, until: int) -> None:
    """Delete the time ranges up to a txid, before their transactions are deleted.

    Records can be dated after their commit. If any is later than the prune's own time, txid 0 keeps the latest.
    """
    t, r = transactions.c, time_ranges.c
    batch = r.pipeline == spec.name, r.txid.between(1, until)
    query = select(func.max(func.least(r.latest, t.txn_time + spec.max_future)))
    query = query.where(*batch, t.pipeline == r.pipeline, t.txid == r.txid, r.latest > progress.committed_before)
    if latest := conn.execute(query).scalar():
        anchor = insert(time_ranges).values(pipeline=spec.name, txid=0, latest=latest)
        later = {"latest": func.greatest(r.latest, latest)}
        conn.execute(anchor.on_conflict_do_update(index_elements=[r.pipeline, r.txid], set_=later))
    conn.execute(delete(time_ranges).where(*batch))


def in_flight(conn: Connection, spec: Pipeline, line: Line, period: Period) -> tuple[list[int], list[int]]:
    """Return the uncommitted transactions with a result from the period, and the others that have a running slice."""
    t, s = transactions.c, slices.c
    limit = t.txn_time + spec.max_future
    overlaps = and_(func.least(s.earliest, limit) < period.end, s.latest >= period.start, limit >= period.start)
    query = (
        select(t.txid, func.bool_or(overlaps), func.bool_or(s.voted_at.is_(None) & (s.try_number > 0)))
        .join(slices, and_(s.pipeline == t.pipeline, s.txid == t.txid, s.epoch == t.epoch))
        .where(t.pipeline == spec.name, t.txid > line.head)
        .where(t.state.in_([State.OPEN, State.PREPARED]))
    )
    rows = conn.execute(query.group_by(t.txid).order_by(t.txid)).all()
    return [txid for txid, voted, _ in rows if voted], [txid for txid, voted, running in rows if running and not voted]


def overlapping(conn: Connection, spec: Pipeline, line: Line, period: Period, after: int = 0) -> Overlap:
    """Find a period's transactions with a txid above `after`.

    A timestamp counts as at most `max_future` after its transaction was planned. Otherwise one record dated 2099 would
    make its transaction part of every later period.
    """
    t, r = transactions.c, time_ranges.c
    limit = t.txn_time + spec.max_future
    overlaps = and_(func.least(r.earliest, limit) < period.end, r.latest >= period.start, limit >= period.start)
    query = (
        select(t.txid, t.state, r.txid.is_not(None).label("is_known"))
        .outerjoin(time_ranges, and_(r.pipeline == t.pipeline, r.txid == t.txid))
        .where(t.pipeline == spec.name, t.revision == 0, t.txid.between(max(after, line.pruned) + 1, line.head))
        .where(or_(overlaps, r.txid.is_(None) & (t.txn_time >= period.start)))
    )
    rows = conn.execute(query.order_by(t.txid)).all()
    pruned = exists().where(prunes.c.pipeline == spec.name, prunes.c.committed_before >= period.start)
    pruned |= exists().where(r.pipeline == spec.name, r.txid <= line.pruned, r.latest >= period.start)
    return Overlap(
        tuple(row.txid for row in rows if row.state == State.COMMITTED and row.is_known),
        tuple(row.txid for row in rows if row.state == State.VOIDED and row.is_known),
        tuple(row.txid for row in rows if row.state == State.COMMITTED and not row.is_known),
        conn.execute(select(pruned)).scalar_one(),
    )
