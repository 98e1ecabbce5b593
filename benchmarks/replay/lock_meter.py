"""Measures how long a pipeline's lock is held, during which no other transaction can begin or commit."""

from __future__ import annotations

import time
from collections.abc import Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

import psycopg

_INTERVAL_SECONDS = 0.02
_TRY_LOCK = "select 1 from ratchet.pipelines where pipeline = %s for share skip locked"


@contextmanager
def locked_seconds(url: str, pipeline: str) -> Generator[Future[float]]:
    """Sample the lock while the block runs. The result is available afterwards."""
    stop = Event()
    with ThreadPoolExecutor(1) as pool:
        try:
            yield pool.submit(_sample, url, pipeline, stop)
        finally:
            stop.set()


def _sample(url: str, pipeline: str, stop: Event) -> float:
    with psycopg.connect(url, autocommit=True, options="-c synchronous_commit=off") as conn:
        total, previous = 0.0, time.monotonic()
        while not stop.wait(_INTERVAL_SECONDS):
            is_held, now = conn.execute(_TRY_LOCK, [pipeline]).fetchone() is None, time.monotonic()
            total, previous = total + is_held * (now - previous), now
        return total
