"""Counts failures and finds the transaction at which a pipeline is halted until an operator acts."""

from __future__ import annotations

from sqlalchemy import Connection, select

from ratchet.errors import GONE, Halted, KeptRecordsDamaged, ReplayLoss
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_unfinished
from ratchet.ledger.work import clause
from ratchet.protocol.failures import is_refused, last_code, met_outages_alone
from ratchet.protocol.halt_report import Halt, why_halted
from ratchet.sinks import stage
from ratchet.sinks.lookup import sinks_of
from ratchet.spec.pipeline import Pipeline

LIFTED = {"failures": 0, "halted_at": None}
"""The column values that lift a halt and reset the failure count for an operator's retry."""
_FINAL = frozenset(error.code for error in (*GONE, KeptRecordsDamaged, ReplayLoss))


def halt(conn: Connection, pipeline: str) -> Transaction | None:
    """Return the first transaction at which the pipeline is halted, or None."""
    result = conn.execute(
        select(transactions)
        .where(
            transactions.c.pipeline == pipeline,
            transactions.c.revision == 0,
            is_unfinished(),
            transactions.c.halted_at.is_not(None),
        )
        .order_by(transactions.c.txid)
        .limit(1)
    )
    return Transaction.one_or_none(result)


def count_failure(conn: Connection, spec: Pipeline, row: Transaction) -> tuple[int, bool]:
    """Return the failure count of a transaction whose claim ends now, and whether this failure halts it.

    A claim has failed if its transaction is neither PREPARED nor final, unless outages were the only cause, or if it is
    PREPARED and its commit was refused. A revision that would lose values, or whose records are gone or damaged, is
    given up at once, because no other work depends on it. The loss of staging tables is never a failure.
    """
    unfinished = row.state in (State.OPEN, State.ABORTED)
    failed = unfinished and not met_outages_alone(conn, row)
    failed = failed or (row.state == State.PREPARED and is_refused(conn, row))
    failed = failed and not stage.needs_new_epoch(conn, sinks_of(spec), row)
    failures = row.failures + failed
    is_final = failed and row.revision > 0 and last_code(conn, row) in _FINAL
    return failures, failed and (is_final or failures >= spec.max_failures)


def halt_at(conn: Connection, row: Transaction) -> Halt:
    """Build the Halt for a halted transaction."""
    assert row.halted_at is not None, "the transaction must be halted"
    code = last_code(conn, row) or Halted.code
    return Halt(
        pipeline=row.pipeline,
        txid=row.txid,
        halted_at=row.halted_at,
        failures=row.failures,
        reason=row.reason or "",
        code=code,
        dag_id=row.dag_id,
        run_id=row.run_id,
    )


def why_stopped(row: Transaction) -> str:
    """Explain in one line why a transaction is halted or a revision was given up."""
    if row.revision:
        return f"{row} was given up: {clause(row.reason)}; the previous result remains"
    return why_halted(row)
