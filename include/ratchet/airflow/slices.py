"""Runs the slices of a request's transactions in threads, while the task's main thread claims and commits."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, as_completed, wait
from contextvars import copy_context
from itertools import count

from ratchet.errors import Fenced
from ratchet.ledger.work import Claim
from ratchet.logs import about, get_logger
from ratchet.protocol.begin_result import Begun

GRACE_SECONDS = 5
"""Small jobs may finish after another has failed, because interrupting a job ends its warm Python workers."""


class SliceExecutor:
    """Processes at most `limit` slices at once, in order. Once a slice has failed, no later one starts."""

    def __init__(self, process_slice: Callable[[Claim, int], None], limit: int):
        self._process_slice, self._threads = process_slice, ThreadPoolExecutor(limit, "slices")
        self._started: dict[Claim, list[Future[None]]] = {}
        self._positions = count()
        self._failed: list[tuple[int, BaseException]] = []

    @property
    def has_failed(self) -> bool:
        return bool(self._failed)

    def start(self, begun: Begun) -> None:
        """Queue a transaction's slices, unless they are already queued."""
        if begun.claim in self._started:
            return
        with about(begun.claim):
            get_logger().info(begun.message)
            self._started[begun.claim] = [
                self._threads.submit(copy_context().run, self._run, next(self._positions), begun.claim, part.number)
                for part in begun.slices
            ]

    def process(self, begun: Begun) -> None:
        """Wait until all slices of a transaction have voted, or raise the first error among them."""
        self.start(begun)
        futures = self._started[begun.claim]
        for future in as_completed(futures):
            # A slice that aborts the transaction fences the others before it raises its own error.
            if not isinstance(future.exception(), Fenced):
                future.result()
        for future in self._started.pop(begun.claim):
            future.result()

    def close(self) -> None:
        """Drop the queued slices, and wait briefly for the running ones. The caller stops those that remain."""
        self._threads.shutdown(wait=False, cancel_futures=True)
        wait([each for futures in self._started.values() for each in futures if each.running()], GRACE_SECONDS)

    def _run(self, position: int, claim: Claim, number: int) -> None:
        for failed, error in self._failed:
            if failed < position:
                raise error
        try:
            self._process_slice(claim, number)
        except Fenced:
            raise
        except BaseException as error:
            self._failed.append((position, error))
            raise
