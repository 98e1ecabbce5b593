"""The lock that lets one process at a time deliver to a destination whose writers fence each other.

Only progress depends on it, not correctness. A suspended process loses the lock and is fenced.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from time import monotonic

import psycopg
from psycopg import sql

from ratchet.errors import LedgerUnreachable

SILENT_SECONDS = 120
"""The idle timeout of the holder's ledger session. It exceeds the destination's own timeouts."""


def acquire(conn: psycopg.Connection, pipeline: str, address: str) -> None:
    """Wait for the lock, which lasts until the connection's transaction ends."""
    try:
        conn.execute(sql.SQL("set local idle_in_transaction_session_timeout = {}").format(f"{SILENT_SECONDS}s"))
        name = f"ratchet destination {pipeline} {address}"
        conn.execute("select pg_advisory_xact_lock(hashtextextended(%s, 0))", [name])
    except psycopg.Error as error:
        raise LedgerUnreachable(f"the ledger did not respond while waiting for the send lock: {error}") from error


def heartbeat(conn: psycopg.Connection) -> Callable[[], None]:
    """Return a function that keeps the lock while the destination accepts rows slowly."""
    last = monotonic()

    def beat() -> None:
        nonlocal last
        if monotonic() - last >= SILENT_SECONDS / 10:
            last = monotonic()
            # The next use of a lost session reports it.
            with suppress(psycopg.Error):
                conn.execute("select 1")

    return beat
