"""Keeps finished jobs' copies of the project's code from filling the heap of a Spark Connect server.

Each session caches its last 32 plans until it ends, and every Python function in a plan carries the project's packages.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from ratchet.spark.shipping.snapshot import Package

DISABLED = {"spark.connect.session.planCache.enabled": "false"}
"""For sessions whose jobs use each plan once. DataFrame transforms need the cache to resolve a source only once."""
_NEGLIGIBLE_BYTES = 100_000
"""Packages up to this size take too little of the heap to justify further requests."""
_EVICTING_REQUESTS = 32
"""Each adds two plans. That is twice the capacity, because the cache has segments that fill unevenly."""


def evict(session: SparkSession, packages: Sequence[Package]) -> None:
    """Replace the plans of a finished job with empty ones, since Spark has no request that clears the cache."""
    if sum(len(content) for package in packages for content in package.files.values()) <= _NEGLIGIBLE_BYTES:
        return
    # The job is done, so it neither waits nor fails for a server that has gone.
    session.client.set_retry_policies([])
    with suppress(PySparkException):
        for _ in range(_EVICTING_REQUESTS):
            session.range(0).sameSemantics(session.range(0))
