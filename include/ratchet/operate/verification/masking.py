"""Compares recomputed dead letters with those that were stored before secrets were masked in their reasons."""

from __future__ import annotations

from collections.abc import Mapping

from sqlalchemy import select

from ratchet.ledger import letters
from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import dead_letter_deltas
from ratchet.sinks.checksum import MODULUS, row_hash
from ratchet.sinks.dead_letters import DeadLetters
from ratchet.spec.pipeline import Pipeline
from ratchet.transforms.lookups import masker_for
from ratchet.values.endpoint import Endpoint


def masked_sum(ledger: Ledger, spec: Pipeline, txid: int, endpoints: Mapping[str, Endpoint]) -> tuple[int, int]:
    """Return the count and checksum that a transaction's stored dead letters would have with masked reasons."""
    mask, columns = masker_for(spec, endpoints), DeadLetters().written
    query = select(*(dead_letter_deltas.c[each.name] for each in columns)).where(*letters.taken(spec.name, txid, ""))
    count = checksum = 0
    with ledger.snapshot() as conn:
        for row in conn.execute(query, execution_options={"yield_per": 1000}).mappings():
            count += 1
            checksum += row_hash(columns, [mask(value) if name == "error" else value for name, value in row.items()])
    return count, checksum % MODULUS
