"""Suspends a command at a chosen point, so that tasks can run in the middle of it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest.mock import patch

from .deployment import Deployment

BEFORE_WRITE, AFTER_WRITE = "before the write", "after the write"
"""The points around the first write of `attach` to its destination."""
EVENTS = COMMIT, UNDECIDED, UNDELIVERED, RETENTION, KILL = (
    "commit",
    "death before commit",
    "death before delivery",
    "commit and pruning",
    "death of the command",
)
_BLOCKING_LOCKS = """
    select 1 from pg_locks join pg_database d on d.oid = database join pg_stat_activity using (pid)
    where d.datname = current_database() and mode <> 'AccessShareLock' and backend_type = 'client backend'
"""


@dataclass(frozen=True)
class WatchedClient:
    """A destination's client whose writes go through `write`, which receives the method and its arguments."""

    client: Any
    write: Callable[..., bool]

    def __getattr__(self, name: str) -> Any:
        value = getattr(self.client, name)
        return partial(self.write, value) if name in ("restart", "apply", "publish") else value


@dataclass
class Interruption:
    """Runs `action` once, in the command's thread, which makes the interleaving repeatable.

    A numeric `point` counts the starts and ends of the command's ledger transactions from 0. While the command holds a
    lock for which a task could wait, the action is put off until the next point.
    """

    deployment: Deployment
    point: int | str
    action: Callable[[], None]
    has_run: bool = False
    _passed: int = 0
    _is_due: bool = False

    def reach(self, name: str | None = None) -> None:
        self._is_due |= self.point == (name or self._passed)
        self._passed += name is None
        if self._is_due and not self.has_run and not self.deployment.query(_BLOCKING_LOCKS):
            self.has_run = True
            self.action()

    @contextmanager
    def armed(self) -> Iterator[None]:
        begin = self.deployment.ledger._begin

        @contextmanager
        def transaction(*arguments: Any) -> Iterator[Any]:
            self.reach()
            with begin(*arguments) as conn:
                yield conn
            self.reach()

        with patch.object(self.deployment.ledger, "_begin", transaction):
            yield
