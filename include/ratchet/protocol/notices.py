"""Notices: that those whom a spec names are told of a halt, once, and again where that did not go well."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from sqlalchemy import Connection, func, select, text

from ratchet.ledger import history, steps
from ratchet.ledger.connection import Ledger, be_patient, be_quick
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import events, transactions
from ratchet.ledger.transactions import read_transaction
from ratchet.protocol import halts
from ratchet.protocol.halt_report import Halt
from ratchet.spec.pipeline import Pipeline

TOLD = "told"
MOST_TRIES = 5
"""So often somebody is told who raises each time; after that somebody has to read the log."""

Call = Callable[[str, Halt], str | None]
"""Calls what is named so with a halt; what went wrong, in a line, or None."""


@dataclass(frozen=True)
class Notice:
    """That somebody, by the name in the spec, was told of a halt; `error` is what went wrong."""

    name: str
    halt: Halt
    error: str | None

    def __str__(self) -> str:
        return (
            f"{self.name} was notified of the halt"
            if self.error is None
            else f"{self.name} could not be notified: {self.error}"
        )


def tell(ledger: Ledger, spec: Pipeline, who: str, call: Call) -> list[Notice]:
    """Tell those of the spec's `on_halt` of the halt of its line who have not been; repeated, it calls nobody again.

    Whoever meets a halt calls it: settle, which may have made it, begin, and maintenance. The history says who was
    told. That is written after the call, since a halt of which nobody hears is worse than one of which somebody hears
    twice: whoever is killed between the two leaves it to the next one. Who raises is told again, MOST_TRIES at most.
    The refusal of an attached destination counts as a halt.
    """
    made = [_tell(ledger, spec, name, who, call) for name in spec.on_halt]
    if spec.on_halt and any(sink.destinations for sink in spec.sinks):
        with ledger.begin() as conn:
            refusing = [each.destination for each in steps.destinations_of(conn, spec.name) if each.refusal]
        made += [_notify_refusal(ledger, spec, address, name, call) for address in refusing for name in spec.on_halt]
    return [notice for notice in made if notice is not None]


def _notify_refusal(ledger: Ledger, spec: Pipeline, address: str, name: str, call: Call) -> Notice | None:
    """Call one callback about a destination's refusal, which stores the result."""
    with ledger.begin() as conn:
        destination = steps.destination(conn, spec.name, address) if _alone(conn, spec.name) else None
        if destination is None or destination.refusal is None or not destination.is_attached:
            return None
        refusal = destination.refusal
        results = refusal.notified.get(name, [])
        if None in results or len(results) >= MOST_TRIES:
            return None
        c = transactions.c
        runs = select(c.dag_id, c.run_id).where(c.pipeline == spec.name, c.txid == refusal.txid)
        dag_id, run_id = conn.execute(runs.order_by(c.revision.desc())).first() or (spec.name, "")
        halt = Halt(
            spec.name, refusal.txid, refusal.since, 1, refusal.error, refusal.code, dag_id, run_id, address, refusal.row
        )
        be_patient(conn)
        error = call(name, halt)
        be_quick(conn)
        current = steps.destination(conn, spec.name, address, lock=True)
        if current is not None and current.refusal is not None and current.refusal.since == refusal.since:
            notified = {**refusal.notified, name: [*results, error]}
            steps.set_refusal(conn, current, replace(current.refusal, notified=notified))
    return Notice(name, halt, error)


def _tell(ledger: Ledger, spec: Pipeline, name: str, who: str, call: Call) -> Notice | None:
    """None if nobody has to be told, or another process is at it."""
    with ledger.begin() as conn:
        if halts.halt(conn, spec.name) is None or not _alone(conn, spec.name):
            return None
        # Looked at anew: another process may have told somebody, and a person may have lifted it, before the lock.
        row = halts.halt(conn, spec.name)
        if row is None or not _is_due(conn, row, name):
            return None
        halt = halts.halt_at(conn, row)
        be_patient(conn)
        error = call(name, halt)
        be_quick(conn)
        row = read_transaction(conn, row.pipeline, row.txid, lock=True)
        history.record(conn, row, who=who, move=TOLD, detail={"to": name, "error": error})
    return Notice(name, halt, error)


def _alone(conn: Connection, pipeline: str) -> bool:
    """Whether no other process tells anybody of this line until this transaction ends; no row is locked meanwhile."""
    asked = text("select pg_try_advisory_xact_lock(hashtext('ratchet halts'), hashtext(:name))")
    return conn.execute(asked, {"name": pipeline}).scalar_one()


def _is_due(conn: Connection, row: Transaction, name: str) -> bool:
    """Whether somebody has not been told of this halt, which is the transaction's latest, and may be tried again."""
    c = events.c
    mine = (c.pipeline == row.pipeline, c.txid == row.txid, c.revision == row.revision)
    began = select(func.coalesce(func.max(c.seq), 0)).where(*mine, c.move == "halt").scalar_subquery()
    since = select(c.detail["error"].astext).where(*mine, c.move == TOLD, c.detail["to"].astext == name, c.seq > began)
    errors = conn.execute(since).scalars().all()
    return None not in errors and len(errors) < MOST_TRIES
