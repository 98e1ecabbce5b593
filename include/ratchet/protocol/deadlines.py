"""Aborts epochs that are not prepared by their deadline. The first process to notice does so."""

from __future__ import annotations

from datetime import datetime, timedelta

from sqlalchemy import ColumnElement, Connection, Executable, func, select

from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_in, move
from ratchet.ledger.work import utc
from ratchet.protocol.failures import DEADLINE
from ratchet.spec.pipeline import Pipeline


def deadline(spec: Pipeline) -> ColumnElement[datetime] | None:
    """Return the deadline of an epoch that starts now, or None if the spec has no timeout."""
    if spec.timeout_seconds is None:
        return None
    return func.clock_timestamp() + timedelta(seconds=spec.timeout_seconds)


def abort_overdue(conn: Connection, pipeline: str) -> list[Transaction]:
    """Abort every epoch that is still OPEN after its deadline. The row lock decides a race with its last vote."""
    overdue = _lock_overdue(conn, pipeline)
    return [_abort(conn, row) for row in Transaction.all(overdue)]


@Prebuilt
def _lock_overdue(pipeline: Param) -> Executable:
    return (
        select(transactions)
        .where(
            transactions.c.pipeline == pipeline,
            is_in(State.OPEN),
            transactions.c.deadline < func.clock_timestamp(),
        )
        .order_by(transactions.c.txid)
        .with_for_update()
    )


def abort_if_overdue(conn: Connection, row: Transaction) -> Transaction | None:
    """Abort and return the row if it is OPEN after its deadline. The caller holds its lock."""
    if row.state == State.OPEN and row.deadline and conn.execute(select(_passed(row.deadline))).scalar_one():
        return _abort(conn, row)
    return None


def _abort(conn: Connection, row: Transaction) -> Transaction:
    why = f"processing did not finish by its deadline, {utc(row.deadline)}"
    return move(conn, row, State.ABORTED, who=DEADLINE, why=why, reason=why)


def _passed(timestamp: datetime) -> ColumnElement[bool]:
    return func.clock_timestamp() > timestamp
