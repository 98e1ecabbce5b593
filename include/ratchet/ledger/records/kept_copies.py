"""The progress of copying committed transactions from Kafka into kept records.

A large transaction is copied in several database transactions. Its chunks have no manifest until the last one, and
are found through `Progress.partial`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace

import msgspec
from sqlalchemy import Connection, func, select
from sqlalchemy.dialects.postgresql import insert

from ratchet.ledger.records import kept
from ratchet.ledger.records.manifest import Contents
from ratchet.ledger.schema import kept_copies
from ratchet.values.txids import Txids


@dataclass(frozen=True)
class Partial:
    """The copied part of a transaction, with the next offset by partition and the registry's answers so far."""

    txid: int
    reached: Mapping[int, int] = field(default_factory=dict[int, int])
    contents: Contents = field(default_factory=Contents)
    schemas: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(frozen=True)
class Progress:
    """A row of `kept_copies`."""

    pipeline: str
    settings: str
    examined: int = 0
    partial: Partial | None = None
    skipped: Mapping[str, Txids] = field(default_factory=dict[str, Txids])
    error: str | None = None


def lock(conn: Connection, pipeline: str) -> None:
    """Wait for a running copy step. Writers take this lock before `lock_rows` and the pipeline's lock."""
    conn.execute(select(func.pg_advisory_xact_lock(func.hashtext("ratchet kept copy"), func.hashtext(pipeline))))


def read(conn: Connection, pipeline: str) -> Progress | None:
    query = select(kept_copies).where(kept_copies.c.pipeline == pipeline)
    row = conn.execute(query).first()
    return msgspec.convert(row, Progress, from_attributes=True, str_keys=True) if row else None


def write(conn: Connection, progress: Progress) -> None:
    values = asdict(progress)
    conn.execute(insert(kept_copies).values(values).on_conflict_do_update(index_elements=["pipeline"], set_=values))


def discard_partial(conn: Connection, pipeline: str, partial: Partial | None) -> None:
    if partial:
        kept.discard(conn, pipeline, partial.txid, partial.contents.writers)


def restart_partial(conn: Connection, pipeline: str) -> None:
    """Delete any partial copy, so that only its transaction is read again."""
    lock(conn, pipeline)
    if progress := read(conn, pipeline):
        discard_partial(conn, pipeline, progress.partial)
        write(conn, replace(progress, partial=None))


def reset(conn: Connection, pipeline: str) -> None:
    """Delete the progress and any partial copy, so that all transactions are examined again."""
    lock(conn, pipeline)
    if progress := read(conn, pipeline):
        discard_partial(conn, pipeline, progress.partial)
        conn.execute(kept_copies.delete().where(kept_copies.c.pipeline == pipeline))
