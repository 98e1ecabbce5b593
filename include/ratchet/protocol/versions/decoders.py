"""Unfinished work from before a decoder was corrected.

Such an epoch cannot commit until a begin has examined it. The begin starts a new epoch if Kafka still has the records.
Otherwise the votes are the last copy of those records, and it accepts them.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import Connection, update

from ratchet.ledger import history
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import transactions
from ratchet.ledger.transactions import is_row, read_transaction
from ratchet.ledger.work import Run
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import DECODER_VERSION

CURRENT: dict[str, Any] = {"decoder_version": DECODER_VERSION, "decoder_accepted": DECODER_VERSION}
"""The column values of a new epoch."""


def is_outdated(spec: Pipeline, row: Transaction) -> bool:
    """Return whether one of the spec's formats was corrected after the epoch's votes were last accepted."""
    return row.decoder_accepted < spec.source.corrected_in


def describe(row: Transaction) -> str:
    return f"the epoch began with decoder version {row.decoder_version}, which version {DECODER_VERSION} corrects"


def accept(conn: Connection, row: Transaction, run: Run) -> str:
    """Keep the epoch's votes, and return the reason that the history records. The caller holds the pipeline's lock."""
    row = read_transaction(conn, row.pipeline, row.txid, row.revision, lock=True)
    conn.execute(update(transactions).where(is_row(row)).values(decoder_accepted=DECODER_VERSION))
    reason = f"{describe(row)}; its votes are kept because Kafka no longer has all of their records"
    history.record(conn, row, who=str(run), move="keep votes", detail={"why": reason})
    return reason
