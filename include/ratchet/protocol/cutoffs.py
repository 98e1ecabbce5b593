"""Keeps transactions and revisions from changing a closed period unannounced."""

from __future__ import annotations

from sqlalchemy import Connection, exists, select, update

from ratchet.errors import NotMigrated
from ratchet.ledger import periods
from ratchet.ledger.cutoff import Cutoff
from ratchet.ledger.period import Period
from ratchet.ledger.rows import Line, Transaction
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.protocol import event_times, sink_gaps
from ratchet.spec.periods import PERIODS_DAG
from ratchet.spec.pipeline import Pipeline


def applicable(spec: Pipeline, cutoff: Cutoff | None) -> Cutoff | None:
    """Return the cutoff if the spec closes periods by its column."""
    return cutoff if cutoff and spec.close and spec.close.column == cutoff.column else None


def is_respected(spec: Pipeline, line: Line) -> bool:
    """Return whether the spec rejects the pipeline's late records."""
    return applicable(spec, line.cutoff) == line.cutoff


def removal_advice(pipeline: str) -> str:
    """Explain how to stop closing periods."""
    return (
        f"To remove close=, deploy it with Periods(…, reopen=True) until the DAG {PERIODS_DAG} has announced the "
        f"reopening, and then run `ratchet migrate {pipeline}` without it."
    )


def check(spec: Pipeline, line: Line) -> None:
    """Raise NotMigrated if the spec would load late records into closed periods."""
    if line.cutoff and not is_respected(spec, line):
        migrate = f"To reopen all periods instead, run `ratchet migrate {spec.name}`."
        raise NotMigrated(
            f"{spec.name}: the ledger closes periods by column {line.cutoff.column}, but this spec does not; nothing "
            f"was changed. Restore close= in the spec. {migrate if spec.close else removal_advice(spec.name)}"
        )


def record_commit(conn: Connection, spec: Pipeline, line: Line, row: Transaction, original: Transaction) -> None:
    """Record a commit's event times and its effect on closed periods. The caller has locked the pipeline and rows."""
    affected = _record_event_times(conn, spec, line, row, original)
    c, cutoff = transactions.c, applicable(spec, row.cutoff)
    if original.cutoff and not cutoff:
        # Its late records are loaded now, and a replay must not reject them again.
        revisions = c.pipeline == row.pipeline, c.txid == row.txid
        conn.execute(update(transactions).where(*revisions).values(cutoff=None))
    if not (row.revision and line.cutoff):
        return
    if cutoff and any(sink.deduplicates_by for sink in spec.sinks):
        # A later transaction's released duplicate, which can be of any age, may gain or lose its key.
        unbounded = exists().where(c.pipeline == row.pipeline, c.txid > row.txid, c.revision == 0, c.cutoff.is_(None))
        cutoff = None if conn.scalar(select(unbounded)) else cutoff
    kind = "replay" if row.releases is None else "release"
    starts = filter(None, (cutoff and cutoff.time, affected and affected.start))
    periods.restate(conn, row.pipeline, kind, max(starts, default=None), row.txid, affected and affected.end)


def _record_event_times(
    conn: Connection, spec: Pipeline, line: Line, row: Transaction, original: Transaction
) -> Period | None:
    """Store a commit's event times, and return the whole periods that a revision can change, if those are known."""
    column, close = spec.event_column, spec.close
    if not (row.revision and line.cutoff and column and close and close.column == column.name == line.cutoff.column):
        event_times.record_commit(conn, column, row)
        return None
    # A later duplicate, with any event time, may gain or lose its key.
    last = line.head if any(sink.deduplicates_by for sink in spec.sinks) else row.txid
    were_recorded = event_times.were_recorded(conn, column, row, last)
    if not (event_times.record_commit(conn, column, row) and were_recorded):
        return None
    # Every period that was announced as incomplete has to hear that its gap is filled.
    if original.state == State.VOIDED or any(
        row.txid in gap for gap in sink_gaps.missing_txids(conn, spec, line).values()
    ):
        return None
    times = event_times.bounds(conn, column, row, last)
    return times and Period(close.start_of(times[0]), close.start_of(times[1]) + close.every)
