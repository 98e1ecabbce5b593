"""Polls a ledger's queue of replays, releases and erasures in Airflow's triggerer."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any

from airflow.triggers.base import BaseEventTrigger, TriggerEvent

from ratchet.airflow import connections
from ratchet.airflow.topic_watcher import RECONNECT_SECONDS, error_message
from ratchet.logs import get_logger

if TYPE_CHECKING:
    from ratchet.ledger.connection import Ledger

POLL_SECONDS = 0.5
RETRY_SECONDS = 3.0
"""The pause after a failed poll."""

_NEWEST_ENTRIES = """
    select pipeline, max(at) from ratchet.replays entry
    where given_up is null and not exists (
        select from ratchet.requests r where r.pipeline = entry.pipeline and r.run_id = split_part(entry.who, '#', 1)
    )
    group by pipeline
"""


def newest_entries(ledger: Ledger) -> dict[str, datetime]:
    """Return when each pipeline's newest entry was queued, ignoring those that a run has queued for itself.

    If such a run fails, the maintenance DAG first checks whether its Backfill was cancelled.
    """
    with ledger.begin() as conn:
        return {pipeline: at for pipeline, at in conn.exec_driver_sql(_NEWEST_ENTRIES)}  # noqa: C416


class QueueTrigger(BaseEventTrigger):
    """Fires with `{"pipelines": names}` when entries are queued, and at its start if any are waiting.

    The ledger is given as a connection id. An outage is logged once, and watching continues.
    """

    def __init__(self, ledger: str):
        super().__init__()
        self.ledger = ledger

    def serialize(self) -> tuple[str, dict[str, Any]]:
        return f"{type(self).__module__}.{type(self).__qualname__}", {"ledger": self.ledger}

    async def run(self) -> AsyncIterator[TriggerEvent]:
        loop, poller = asyncio.get_running_loop(), _Poller(self.ledger)
        # A dedicated thread, so that an unresponsive server cannot exhaust the loop's shared pool.
        thread = ThreadPoolExecutor(1, "ratchet-queue")
        seen, is_failing = dict[str, datetime](), False
        try:
            while True:
                try:
                    newest = await loop.run_in_executor(thread, poller.poll)
                except Exception as error:
                    if not is_failing:
                        get_logger().warning(
                            f"cannot watch the queue of {self.ledger}, retrying: {error_message(error)}"
                        )
                    newest, is_failing = seen, True
                else:
                    if is_failing:
                        get_logger().info(f"resumed watching the queue of {self.ledger}")
                    is_failing = False
                if changed := sorted(name for name, at in newest.items() if at != seen.get(name)):
                    yield TriggerEvent({"pipelines": changed})
                seen = newest
                await asyncio.sleep(RETRY_SECONDS if is_failing else POLL_SECONDS)
        finally:
            with suppress(RuntimeError):
                thread.submit(poller.close)
            thread.shutdown(wait=False)


class _Poller:
    """Keeps its connection between polls."""

    def __init__(self, connection: str):
        self._connection, self._stack = connection, ExitStack()
        self._ledger: Ledger | None = None
        self._reconnect_at = 0.0

    def close(self) -> None:
        self._ledger = None
        self._stack.close()

    def poll(self) -> dict[str, datetime]:
        from ratchet.ledger.connection import Ledger

        try:
            if self._ledger is None or time.monotonic() > self._reconnect_at:
                self.close()
                url = connections.ledger_url(self._connection)
                self._ledger = self._stack.enter_context(Ledger(url, "ratchet queue", waits=False))
                self._reconnect_at = time.monotonic() + RECONNECT_SECONDS
            return newest_entries(self._ledger)
        except Exception:
            self.close()
            raise
