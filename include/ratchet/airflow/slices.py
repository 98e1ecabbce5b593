"""Runs the slices of a request's transactions in threads, while the task's main thread claims and commits."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor, as_completed, wait
from contextvars import copy_context
from functools import partial
from itertools import count
from typing import TypeVar

from ratchet.errors import Fenced
from ratchet.ledger.work import Claim
from ratchet.logs import about, get_logger
from ratchet.planning.begin_result import Begun

T = TypeVar("T")
GRACE_SECONDS = 5
"""Small jobs may finish after another has failed, because interrupting a job ends its warm Python workers."""


class SliceExecutor:
    """Processes at most `limit` slices at once, in order. Once a slice has failed, no later one starts.

    `share_job` gets the slices of transactions that are started together, before any of them is processed.
    """

    def __init__(
        self,
        process_slice: Callable[[Claim, int], None],
        limit: int,
        share_job: Callable[[Sequence[tuple[Claim, int]]], None] = lambda _: None,
    ):
        self._share_job = share_job
        self._process_slice, self._threads = process_slice, ThreadPoolExecutor(limit, "slices")
        self._started: dict[Claim, list[Future[None]]] = {}
        self._positions = count()
        self._failed: list[tuple[int, BaseException]] = []
        self._is_closed = False

    @property
    def has_failed(self) -> bool:
        return bool(self._failed)

    def start(self, *transactions: Begun) -> None:
        """Queue the slices of some transactions, unless they are already queued."""
        new, shared = [begun for begun in transactions if begun.claim not in self._started], None
        if len(new) > 1:
            slices = [(begun.claim, part.number) for begun in new for part in begun.slices]
            shared = self._submit(partial(self._share_job, slices), None)
        for begun in new:
            with about(begun.claim):
                get_logger().info(begun.message)
                self._started[begun.claim] = [
                    self._submit(partial(self._process_slice, begun.claim, part.number), shared)
                    for part in begun.slices
                ]

    def start_after(self, begun: Begun, work: Callable[[], T]) -> Callable[[], T]:
        """Queue a transaction's slices and then other work, and return the function that waits for the latter."""
        self.start(begun)
        return self._submit(work, None).result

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
        self._is_closed = True
        self._threads.shutdown(wait=False, cancel_futures=True)
        wait([each for futures in self._started.values() for each in futures if each.running()], GRACE_SECONDS)

    def _submit(self, work: Callable[[], T], after: Future[None] | None) -> Future[T]:
        return self._threads.submit(copy_context().run, self._run, next(self._positions), work, after)

    def _run(self, position: int, work: Callable[[], T], after: Future[None] | None) -> T:
        if after:
            after.result()
        for failed, error in self._failed:
            if failed < position:
                raise error
        if self._is_closed:
            raise CancelledError
        try:
            return work()
        except Fenced:
            raise
        except BaseException as error:
            self._failed.append((position, error))
            raise
