"""Finds the destinations that lack totals which a migration has recomputed.

This reads the history, because the reader role, which may run `status`, cannot read the log of changed keys.
"""

from __future__ import annotations

from sqlalchemy import Connection, exists, select

from ratchet.errors import TotalsUndelivered
from ratchet.ledger import history, steps
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import DestinationRow, Line
from ratchet.ledger.schema import events
from ratchet.ledger.states import State
from ratchet.ledger.transactions import read_line
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.quoting import command_for

REBUILT_AFTER = "recomputation"
"""The field of an attach event that names the migration event whose totals it has sent."""


def record(conn: Connection, line: Line, sink: str, who: str) -> None:
    """Record that a migration has changed groups of this sink. The caller holds the pipeline lock."""
    detail: dict[str, object] = {"why": f"{sink}: recomputed", "tables": {}, "recomputed": sink, "head": line.head}
    history.record_migration(conn, line.pipeline, who=who, detail=detail)


def missing_event(conn: Connection, destination: DestinationRow) -> int | None:
    """Return the id of the last recomputation's event, unless a commit or a rebuild has taken over its groups."""
    c, sink = events.c, destination.sink
    mine = c.pipeline == destination.pipeline
    query = select(c.id, c.detail).where(mine, c.txid == 0, c.detail["recomputed"].astext == sink)
    last = conn.execute(query.order_by(c.seq.desc()).limit(1)).first()
    if last is None:
        return None
    committed = exists().where(mine, c.move == State.COMMITTED.value, c.id > last.id, c.detail["applied"].has_key(sink))
    attachment = {"destination": destination.destination, REBUILT_AFTER: last.id}
    rebuilt = exists().where(mine, c.txid >= last.detail["head"], c.detail.contains(attachment))
    return None if conn.scalar(select(committed | rebuilt)) else last.id


def addresses(conn: Connection, spec: Pipeline) -> tuple[str, ...]:
    """Return the spec's attached destinations that lack recomputed totals."""
    declared = {each.address for sink in spec.sinks if sink.derived_from for each in sink.destinations}
    known = steps.destinations_of(conn, spec.name) if declared else []
    attached = (each for each in known if each.is_attached and each.destination in declared)
    return tuple(each.destination for each in attached if missing_event(conn, each))


def check_idle(ledger: Ledger, spec: Pipeline) -> None:
    """Raise TotalsUndelivered if a destination lacks totals and no unfinished transaction will deliver them."""
    if not any(sink.derived_from and sink.destinations for sink in spec.sinks):
        return
    with ledger.snapshot() as conn:
        line, stale = read_line(conn, spec.name), addresses(conn, spec)
    if stale and line and not line.in_flight:
        problems = ". ".join(describe(spec.name, address) for address in stale)
        raise TotalsUndelivered(f"{spec.name}: there are no records to commit. {problems}.")


def describe(pipeline: str, address: str) -> str:
    """State the problem and its remedies."""
    return (
        f"{address} lacks the totals that a migration has recomputed, which the next commit delivers. To send them "
        f"now, replay any transaction or run `{command_for('attach', pipeline, address, '--anew')}`"
    )
