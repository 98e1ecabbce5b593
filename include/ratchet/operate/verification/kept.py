"""Checks kept records against their manifests."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from sqlalchemy import Connection

from ratchet.errors import KeptRecordsDamaged
from ratchet.ledger.faults import Faults
from ratchet.ledger.records import kept, kept_schemas
from ratchet.sinks.port import Check
from ratchet.source.kept import reader

KEPT = "kept records"


def verify_kept(conn: Connection, pipeline: str, since: int, say: Callable[[str], None]) -> list[Check]:
    """Return no check if there is nothing kept."""
    faults, count = Faults(), 0
    for _, damage in examine(conn, pipeline, since, say):
        count += 1
        if damage:
            faults.add(damage)
    return [Check(KEPT, count, tuple(faults.lines))] if count else []


def examine(
    conn: Connection, pipeline: str, since: int, say: Callable[[str], None]
) -> Iterator[tuple[int, str | None]]:
    """Yield each kept transaction with its damage, if any. `conn` must be a snapshot."""
    for manifest in kept.manifests(conn, pipeline, since):
        say(f"{pipeline}: kept records, transaction {manifest.txid:,}")
        try:
            reader.check(conn, manifest)
            kept_schemas.read(conn, pipeline, manifest.txid)
        except KeptRecordsDamaged as error:
            yield manifest.txid, str(error).removeprefix(f"{pipeline}: ")
        else:
            yield manifest.txid, None


def damage_advice(pipeline: str) -> str:
    return (
        f"If no backup has the damaged kept records, run `ratchet prune {pipeline} --kept-records damaged --reason …`. "
        "Their transactions then need Kafka, from which the maintenance DAG copies them again if it can."
    )
