"""A read-only query that runs on a second connection while the caller's connection does other work."""

from __future__ import annotations

from collections.abc import Callable
from threading import Event, Thread
from typing import Generic, TypeVar

from sqlalchemy import Connection
from sqlalchemy.exc import SQLAlchemyError

from ratchet.errors import RatchetError
from ratchet.ledger.connection import IDLE_SECONDS, Ledger

_Result = TypeVar("_Result")
_MAX_WAITS = 20
_LOCK_SECONDS = 0.1
"""The query may queue behind DDL that waits for the caller, which is a deadlock that PostgreSQL cannot detect."""


class BackgroundRead(Generic[_Result]):
    """Starts `read` in the database of `conn`. It sees only committed rows, and the caller must not depend on it."""

    def __init__(self, conn: Connection, read: Callable[[Connection], _Result]):
        self._url, self._read = conn.engine.url.render_as_string(hide_password=False), read
        self._connected = Event()
        self._result: _Result | None = None
        self._thread = Thread(target=self._run, name="ratchet background read", daemon=True)
        self._thread.start()

    def result(self) -> _Result | None:
        """Return the result, or None if the read failed, is still waiting for a connection or takes too long."""
        # A pooler may have no free session until the caller's transaction ends.
        if self._connected.is_set():
            self._thread.join(IDLE_SECONDS / 2)
        return self._result

    def wait(self, conn: Connection) -> _Result | None:
        """Like `result`, for a read that can take minutes. `conn` is kept from timing out as idle."""
        for _ in range(_MAX_WAITS):
            if self.result() is not None or not (self._connected.is_set() and self._thread.is_alive()):
                break
            conn.exec_driver_sql("select 1")
        return self._result

    def _run(self) -> None:
        try:
            with (
                Ledger(self._url, self._thread.name, waits=False, lock_seconds=_LOCK_SECONDS) as ledger,
                ledger.unchecked().snapshot() as conn,
            ):
                self._connected.set()
                self._result = self._read(conn)
        except (RatchetError, SQLAlchemyError):
            # The caller repeats the read on its own connection, where a persistent error is reported.
            return
