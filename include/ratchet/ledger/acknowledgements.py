"""Decides which dead letters an operator has acknowledged.

An acknowledgement belongs to a record, whatever its reason, and lasts while the record is a dead letter. So it covers
a replay or release that rejects the record again, and no other record.
"""

from __future__ import annotations

from sqlalchemy import Connection, delete, exists

from ratchet.ledger.schema import acknowledgements, dead_letter_deltas, dead_letters
from ratchet.ledger.topics import PER_TOPIC

_a, _c = acknowledgements.c, dead_letters.c
PARTITION = _c.topic_number * PER_TOPIC + _c.partition
"""A dead letter's partition number across all of the pipeline's topics."""
POSITION = _c.pipeline, _c.txid, PARTITION, _c.offset
"""The columns of an acknowledgement, from the view of dead letters."""
IS_ACKNOWLEDGED = exists().where(*(own == letter for own, letter in zip(_a, POSITION, strict=True)))


def forget_loaded(conn: Connection, pipeline: str, first: int, last: int) -> None:
    """Remove the acknowledgements of records that are no dead letters now, before a revision can reject them again."""
    d = dead_letter_deltas.c
    same = d._pipeline == pipeline, d._txid == _a.txid, d._partition == _a.partition, d._offset == _a.offset
    revised = _a.pipeline == pipeline, _a.txid.between(first, last)
    conn.execute(delete(acknowledgements).where(*revised, ~exists().where(*same)))
