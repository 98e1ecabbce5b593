"""Runs DDL with a short lock timeout and retries, and reports the blocking sessions."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from psycopg.errors import DeadlockDetected, LockNotAvailable
from sqlalchemy import Connection, text
from sqlalchemy.exc import OperationalError

from ratchet.errors import Locked
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import utc

WAIT_SECONDS = 1
"""The lock timeout of one attempt."""
PAUSE_SECONDS = 0.5
"""The time between attempts, in which the queries and commits that had to wait can run."""
TRIES = 300
"""The default number of attempts, which take several minutes in total."""

T = TypeVar("T")


def retry_on_lock(
    ledger: Ledger,
    change: Callable[[Connection], T],
    say: Callable[[str], None],
    *,
    dry_run: bool = False,
    tries: int | None = None,
) -> T:
    """Run `change` in one database transaction, and retry it while another session holds a lock that it needs.

    A session that waits for a table lock blocks all later ones, so each attempt waits only briefly. `say` receives the
    blocking sessions. Raises Locked after the last attempt.
    """
    holders = ""
    for attempt in range(tries or TRIES):
        if attempt:
            time.sleep(PAUSE_SECONDS)
        try:
            with ledger.begin(dry_run=dry_run) as conn:
                conn.execute(text("select set_config('lock_timeout', :limit, true)"), {"limit": f"{WAIT_SECONDS}s"})
                return change(conn)
        except (OperationalError, LockNotAvailable, DeadlockDetected) as error:
            # Some DDL runs directly on psycopg, whose errors SQLAlchemy then does not wrap.
            if not isinstance(getattr(error, "orig", error), (LockNotAvailable, DeadlockDetected)):
                raise
        holders = _holders(ledger)
        say(f"a table is locked by {holders}; trying again")
    raise Locked(
        f"a table is still locked by {holders}, so nothing was changed. End the blocking transaction and try again."
    )


def _holders(ledger: Ledger) -> str:
    """Describe the oldest transactions that hold table locks in this database."""
    query = text(
        "select distinct a.pid, a.usename, a.application_name, a.state, a.xact_start from pg_locks l "
        "join pg_stat_activity a on a.pid = l.pid join pg_class c on c.oid = l.relation "
        "join pg_namespace n on n.oid = c.relnamespace where l.granted and l.pid <> pg_backend_pid() "
        "and a.datname = current_database() and n.nspname not in ('pg_catalog', 'pg_toast') "
        "order by a.xact_start limit 3"
    )
    with ledger.begin() as conn:
        sessions = conn.execute(query).all()
    descriptions = [
        f"session {row.pid} ({row.application_name or row.usename}, {row.state}, since {utc(row.xact_start)})"
        if row.state
        # PostgreSQL hides the state of other roles' sessions from an ordinary role.
        else f"session {row.pid} ({row.application_name or row.usename})"
        for row in sessions
    ]
    return " and ".join(descriptions) or "a session that has since ended"
