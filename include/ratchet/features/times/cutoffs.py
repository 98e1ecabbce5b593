"""Keeps transactions and revisions from changing a closed period unannounced."""

from __future__ import annotations

from functools import partial

from sqlalchemy import Connection, func, select, update

from ratchet.errors import NotMigrated
from ratchet.features.gaps import sink_gaps
from ratchet.ledger.rows import PipelineState, Transaction
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.ledger.times import period_times, periods
from ratchet.ledger.times.cutoff import Cutoff
from ratchet.ledger.transactions import is_repair_row, is_whole_row
from ratchet.sinks.first import First
from ratchet.sinks.port import Delta, Sink, Taken, Touched
from ratchet.spec.periods import PERIODS_DAG
from ratchet.spec.pipeline import Pipeline
from ratchet.values.txids import Txids


def applicable(spec: Pipeline, cutoff: Cutoff | None) -> Cutoff | None:
    """Return the cutoff if the spec closes periods by its column."""
    return cutoff if cutoff and spec.close and spec.close.column == cutoff.column else None


def removal_advice(pipeline: str) -> str:
    """Explain how to stop closing periods."""
    return (
        f"To remove close=, deploy it with Periods(…, reopen=True) until the DAG {PERIODS_DAG} has announced the "
        f"reopening, and then run `ratchet migrate {pipeline}` without it."
    )


def refusal(spec: Pipeline, state: PipelineState) -> NotMigrated | None:
    """Return an error if the spec would load late records into closed periods."""
    if not state.cutoff or applicable(spec, state.cutoff):
        return None
    migrate = f"To reopen all periods instead, run `ratchet migrate {spec.name}`."
    return NotMigrated(
        f"{spec.name}: the ledger closes periods by column {state.cutoff.column}, but this spec does not; nothing "
        f"was changed. Restore close= in the spec. {migrate if spec.close else removal_advice(spec.name)}"
    )


def contenders(
    conn: Connection, state: PipelineState, sink: Sink, delta: Delta, touched: Touched | Taken | None
) -> Txids:
    """Return the transactions whose rows in a First may gain or lose their key in a revision. Call before its merge."""
    if not (state.cutoff and isinstance(sink, First) and isinstance(touched, Touched)):
        return Txids()
    return Txids.of(conn.scalars(sink.contenders(delta, touched))) | Txids.between(touched.head + 1, state.head)


def record_commit(
    conn: Connection, spec: Pipeline, pipeline: PipelineState, row: Transaction, original: Transaction, others: Txids
) -> None:
    """Record a commit's effect on closed periods. The caller has locked the pipeline and rows.

    `others` are a revision's `contenders`.
    """
    c, cutoff = transactions.c, applicable(spec, row.cutoff)
    if original.cutoff and not cutoff and not row.is_erasure:
        # Its late records are loaded now, and a replay must not reject them again.
        revisions = c.pipeline == row.pipeline, c.txid == row.txid
        conn.execute(update(transactions).where(*revisions).values(cutoff=None))
    if not (row.revision and pipeline.cutoff):
        return
    own, loaded = Txids.of([row.txid]), partial(period_times.loaded, conn, spec.name, pipeline.cutoff.column)
    times, state = loaded(own, row.revision), periods.read(conn, spec.name, lock=True)
    if state and state.earliest:
        periods.change(conn, spec.name, earliest=periods.lower_bound(times, state.earliest))
    if not row.is_release:
        gaps = sink_gaps.missing_txids(conn, spec, pipeline).values()
        if original.state == State.VOIDED or any(row.txid in gap for gap in gaps):
            times += loaded(own) + periods.announced_incomplete(conn, spec.name, own)
        else:
            times += loaded(own, _replaced_revision(conn, row))
    kind = "release" if row.is_release else "replay"
    periods.restate(conn, spec.name, kind, times + loaded(others), row.txid)


def _replaced_revision(conn: Connection, row: Transaction) -> int:
    """Return the last load or replay of all records. A replay replaces results of that commit or of later ones."""
    c = transactions.c
    earlier = c.pipeline == row.pipeline, c.txid == row.txid, c.revision < row.revision, c.state == State.COMMITTED
    return conn.scalar(select(func.max(c.revision)).where(*earlier, is_whole_row(), ~is_repair_row())) or 0
