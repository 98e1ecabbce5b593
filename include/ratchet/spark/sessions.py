"""Finds reusable sessions on a Spark Connect server, without any state on the client's machine.

A session that jobs share has an id that every client can compute. One such session is the registry, which lists the
free sessions of jobs that need one to themselves. Spark resolves a temporary view by name whenever it reads a frame, so
two DataFrame transforms in one session would read each other's records.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING
from uuid import NAMESPACE_URL, UUID, uuid4, uuid5

from pyspark.errors import PySparkException

if TYPE_CHECKING:
    from pyspark.sql.connect.session import SparkSession

_PREFIX = "ratchet."


def shared_ids(url: str, key: str) -> Iterator[str]:
    """Yield the ids that all clients try in turn for a key, since a server never reopens a session that has ended.

    Each day has a new sequence, which limits the number of ended sessions to skip.
    """
    day = int(time.time() // 86_400)
    return (str(uuid5(NAMESPACE_URL, f"{url} {key} {day} {number}")) for number in range(10_000))


class Registry:
    """Values that the clients of a server share, stored in a session's settings. They may vanish at any time."""

    def __init__(self, session: SparkSession):
        self.session = session

    def get(self, name: str) -> str | None:
        return self.session.conf.get(f"{_PREFIX}{name}", None)

    def set(self, name: str, value: str) -> None:
        self.session.conf.set(f"{_PREFIX}{name}", value)

    @contextmanager
    def lent(self, key: str) -> Iterator[Iterator[str]]:
        """Provide the ids of a key's free sessions, most recently used first, and then a new id.

        The last id taken becomes free again only if the block succeeds, because the requests of a failed or killed job
        might still arrive.
        """
        pool = f"{_PREFIX}free.{uuid5(NAMESPACE_URL, key).hex}."
        taken: list[str] = []
        yield self._take(pool, taken)
        if taken:
            # The job is done, so it neither waits nor fails for a registry that has gone.
            self.session.client.set_retry_policies([])
            with suppress(PySparkException):
                ticket = f"free_{time.time_ns()}_{UUID(taken[-1]).hex}"
                self.session.range(0).createTempView(ticket)
                self.session.conf.set(f"{pool}{ticket}", taken[-1])

    def _take(self, pool: str, taken: list[str]) -> Iterator[str]:
        from pyspark.sql.connect.proto import ConfigRequest

        free = self.session.client.config(ConfigRequest.Operation(get_all=ConfigRequest.GetAll(prefix=pool))).pairs
        for ticket, session in sorted(free, reverse=True):
            self.session.conf.unset(f"{pool}{ticket}")
            # Settings have no atomic update, but only one client succeeds in dropping a view.
            if self.session.catalog.dropTempView(ticket):
                taken.append(session)
                yield session
        taken.append(str(uuid4()))
        yield taken[-1]
