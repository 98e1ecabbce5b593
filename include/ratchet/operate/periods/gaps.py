"""Finds the transactions whose skipped or lost records may belong to the periods that close next."""

from __future__ import annotations

from sqlalchemy import ColumnElement, Connection, exists, select

from ratchet.ledger.periods import CLOSE
from ratchet.ledger.rows import PeriodState
from ratchet.ledger.schema import events, period_events, transactions
from ratchet.ledger.states import State

_GAP_EVENTS = ("accept-loss", "skip-row")


def incomplete_txids(conn: Connection, state: PeriodState, last: int) -> list[int]:
    """Return the txids up to `last` with a void, an accepted loss or a skipped row since the open periods began."""
    e, t = events.c, transactions.c
    is_voided = exists().where(t.pipeline == e.pipeline, t.txid == e.txid, t.revision == 0, t.state == State.VOIDED)
    has_gap = e.move.in_(_GAP_EVENTS) | ((e.move == State.VOIDED) & is_voided)
    query = select(e.txid).where(e.pipeline == state.pipeline, e.txid <= last, has_gap)
    if start := state.closed_until:
        # The previous closing's last transactions also have records of the next period.
        first = _last_closed_txid(conn, state, period_events.c.at <= start)
        query = query.where(e.txid >= first, (e.at >= start) | (e.txid > _last_closed_txid(conn, state)))
    return list(conn.scalars(query.distinct().order_by(e.txid)))


def _last_closed_txid(conn: Connection, state: PeriodState, *conditions: ColumnElement[bool]) -> int:
    c = period_events.c
    query = select(c.txid).where(c.pipeline == state.pipeline, c.kind == CLOSE, *conditions)
    return conn.scalar(query.order_by(c.id.desc()).limit(1)) or 0
