"""Kafka clients that the consecutive slices of a task reuse."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from threading import Lock
from time import monotonic

from ratchet.source.kafka import Kafka

MAX_AGE_SECONDS = 30
"""Older clients are replaced, so that neither their logins nor their idle connections expire."""


class ClientPool:
    """Lends each client to one thread at a time. A client whose block has failed is closed."""

    def __init__(self) -> None:
        self._lock, self._idle = Lock(), list[tuple[Kafka, float]]()

    @contextmanager
    def borrow(self, properties: dict[str, str]) -> Generator[Kafka]:
        with self._lock:
            client, opened_at = self._idle.pop() if self._idle else (Kafka(properties), monotonic())
        if monotonic() - opened_at > MAX_AGE_SECONDS:
            client.close()
            client, opened_at = Kafka(properties), monotonic()
        try:
            yield client
        except BaseException:
            client.close()
            raise
        with self._lock:
            self._idle.append((client, opened_at))

    def close(self) -> None:
        with self._lock:
            while self._idle:
                self._idle.pop()[0].close()
