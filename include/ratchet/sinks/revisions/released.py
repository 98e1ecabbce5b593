"""The positions of the records that a release processed after a sink's columns had changed.

A checksum covers the columns that a row was written with. No record is both a row and a dead letter, so in every copy
of the sink these positions distinguish the release's rows from the transaction's older ones.
"""

from __future__ import annotations

import json
import zlib
from base64 import b64decode, b64encode
from itertools import accumulate, pairwise

from sqlalchemy import Connection, func, select

from ratchet.ledger import letters
from ratchet.ledger.schema import dead_letter_deltas

KEY = "released_positions"
"""The entry in a commit's result."""


def encode_positions(conn: Connection, pipeline: str, txid: int, errors: str) -> str:
    """Return the compressed positions of the dead letters that a release is about to remove."""
    c = dead_letter_deltas.c
    query = select(c._partition, func.array_agg(c._offset)).where(*letters.taken(pipeline, txid, errors))
    gaps = {
        partition: [offset - previous for previous, offset in pairwise([0, *sorted(offsets)])]
        for partition, offsets in conn.execute(query.group_by(c._partition))
    }
    return b64encode(zlib.compress(json.dumps(gaps, sort_keys=True).encode())).decode()


def decode_positions(encoded: str) -> dict[int, list[int]]:
    """Return the offsets by partition."""
    gaps = json.loads(zlib.decompress(b64decode(encoded)))
    return {int(partition): list(accumulate(each)) for partition, each in gaps.items()}
