"""Keeps transactions and revisions from changing a closed period unannounced."""

from __future__ import annotations

from sqlalchemy import Connection, exists, select, update

from ratchet.errors import NotMigrated
from ratchet.ledger import periods
from ratchet.ledger.cutoff import Cutoff
from ratchet.ledger.rows import Line, Transaction
from ratchet.ledger.schema import transactions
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
    """Record a commit's effect on closed periods. The caller has locked the pipeline and both rows."""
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
    periods.restate(conn, row.pipeline, kind, cutoff.time if cutoff else None, row.txid)
