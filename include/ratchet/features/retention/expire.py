"""Deletes an Append's rows once their transaction's commit is older than the sink's retention."""

from __future__ import annotations

import time
from collections.abc import Iterator

from sqlalchemy import Connection

from ratchet.features.retention.compact import STEPS_SECONDS, old_until, step
from ratchet.ledger import row_chunks, steps
from ratchet.ledger.connection import Ledger
from ratchet.ledger.transactions import lock_rows, read_line
from ratchet.ledger.work import counted
from ratchet.sinks import retention
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.port import Sink
from ratchet.sinks.schema import validation
from ratchet.spec.pipeline import Pipeline


def expire(ledger: Ledger, spec: Pipeline) -> Iterator[str]:
    """Delete expired rows, and yield a message for each affected sink.

    Each database transaction deletes whole transactions and records its progress in the ledger. Readers therefore never
    see part of one, and expired transactions cannot be replayed. The next call resumes after an interruption.
    """
    started = time.monotonic()
    for sink in sinks_of(spec):
        deleted, until = 0, None
        while sink.expires_after is not None and time.monotonic() - started <= STEPS_SECONDS:
            with ledger.begin() as conn:
                batch = _expire_batch(conn, spec, sink)
            if batch is None:
                break
            until, deleted = batch[0], deleted + batch[1]
        if until is not None:
            yield (
                f"{spec.name}: {sink.name}: deleted {counted(deleted, 'row')} older than {sink.expires_after}, from "
                f"transactions up to {until}"
            )


def _expire_batch(conn: Connection, spec: Pipeline, sink: Sink) -> tuple[int, int] | None:
    """Expire one batch and return (last txid, rows), or None if nothing is due or the tables do not match the spec."""
    # A concurrent replay either replaces its rows first, or finds that they have expired.
    lock_rows(conn, spec.name)
    state = read_line(conn, spec.name)
    if state is None or sink.expires_after is None or validation.find_mismatch(conn, spec):
        return None
    # A destination may still need the later rows. Commits after this check are too recent to expire.
    limit = steps.delivered_until(conn, state) if sink.destinations else None
    after = retention.last_expired_txid(conn, spec.name, [sink.table])
    until = old_until(conn, state, after, sink.expires_after, limit)
    if until <= after:
        return None
    to = min(until, step(conn, spec.name, after, until))
    rows = sink.expire(conn, after, to)
    row_chunks.discard(conn, spec.name, after + 1, to)
    retention.record(conn, spec.name, sink.table, after, to, rows)
    return to, rows
