"""The positions of the records that a release or a dated replay processed after a sink's columns had changed.

A checksum covers the columns that a row was written with. In every copy of the sink, these positions distinguish the
revision's rows from the transaction's older ones.
"""

from __future__ import annotations

from sqlalchemy import Connection, func, select

from ratchet.ledger import letters
from ratchet.ledger.schema import dead_letter_deltas
from ratchet.values.record_set import RecordSet

KEY = "released_positions"
"""The entry in a commit's result."""


def encode_positions(conn: Connection, pipeline: str, txid: int, errors: str) -> str:
    """Return the compressed positions of the dead letters that a release is about to remove."""
    c = dead_letter_deltas.c
    query = select(c._partition, func.array_agg(c._offset)).where(*letters.taken(pipeline, txid, errors))
    return RecordSet({each[0]: each[1] for each in conn.execute(query.group_by(c._partition))}).encode()
