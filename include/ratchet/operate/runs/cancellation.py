"""Cancels the replays of a run whose Airflow Backfill was cancelled."""

from __future__ import annotations

from sqlalchemy import select

from ratchet.ledger import schema
from ratchet.ledger.connection import Ledger
from ratchet.ledger.transactions import lock_pipeline
from ratchet.ledger.work import Run
from ratchet.operate.replays.replay import STEP
from ratchet.operate.snapshot.versions import batches
from ratchet.protocol.revisions import replays


def cancel_replays(ledger: Ledger, run: Run) -> list[int]:
    """Cancel the queued replays that only this run has requested, and return their txids. Started ones finish."""
    c, pipeline, cancelled = schema.replays.c, run.dag_id, list[int]()
    own = select(c.txid).where(c.pipeline == pipeline, c.who == str(run), c.given_up.is_(None)).order_by(c.txid)
    with ledger.begin() as conn:
        txids = conn.scalars(own).all()
    for part in batches(txids, STEP):
        with ledger.begin() as conn:
            lock_pipeline(conn, pipeline)
            for txid in conn.scalars(own.where(c.txid.in_(part))).all():
                why = "its Backfill was cancelled"
                cancelled += replays.cancel_queued(conn, pipeline, txid, txid, str(run), why, only_own=True)
    return cancelled
