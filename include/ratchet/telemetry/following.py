"""Forwards each commit to a collector at least once, in order within each pipeline."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import psycopg
import sqlalchemy.exc

from ratchet.errors import RatchetError
from ratchet.ledger.connection import Ledger
from ratchet.logs import get_logger
from ratchet.telemetry.commits import Commit, CommitCursor

_MAX_RETRIES = 100
"""After this many retries a commit is dropped, so that the pipeline's later commits can be sent."""
TRANSIENT_ERRORS = (RatchetError, psycopg.Error, sqlalchemy.exc.SQLAlchemyError)
"""The errors after which the next poll retries."""


class Forwarder:
    """Forwards new commits to one collector. `send` returns whether the collector accepted a commit."""

    def __init__(self, signal: str, send: Callable[[Ledger, Commit], bool]):
        self._signal, self._send = signal, send
        self._commits = CommitCursor()
        self._retries: Counter[int] = Counter()

    def send_pending(self, ledger: Ledger) -> int:
        """Send the pending commits, and return how many were accepted. The next call retries the others."""
        sent = 0
        refused: set[str] = set()
        try:
            for commit in self._commits.since(ledger):
                name = commit.transaction.pipeline
                if name in refused:
                    # Later commits must not overtake the rejected one.
                    continue
                subject = f"{name}: the {self._signal} of transaction {commit.transaction.txid}"
                if self._send(ledger, commit):
                    sent += 1
                elif self._retries[commit.event] < _MAX_RETRIES:
                    self._retries[commit.event] += 1
                    get_logger().warning(f"{subject} was not accepted, retrying")
                    refused.add(name)
                    continue
                else:
                    get_logger().error(f"{subject} was dropped after repeated failures")
                self._retries.pop(commit.event, None)
                self._commits.acknowledge(commit)
        except TRANSIENT_ERRORS as error:
            get_logger().warning(f"could not read recent commits, retrying: {' '.join(str(error).split())}")
        return sent
