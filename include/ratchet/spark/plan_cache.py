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
"""Not for DataFrame or SQL jobs: without the cache, Spark does not recognize a Kafka source that they persisted."""
_NEGLIGIBLE_BYTES = 100_000
"""Packages up to this size take too little of the heap to matter."""
_EVICTING_REQUESTS = 32
"""Each adds two plans. That is twice the capacity, because the cache has segments that fill unevenly."""


def would_fill(packages: Sequence[Package]) -> bool:
    return sum(len(content) for package in packages for content in package.files.values()) > _NEGLIGIBLE_BYTES


def evict(session: SparkSession) -> None:
    """Replace the plans of a finished job with empty ones, since Spark has no request that clears the cache."""
    # The job is done, so it neither retries nor fails if the server has gone.
    session.client.set_retry_policies([])
    with suppress(PySparkException):
        for _ in range(_EVICTING_REQUESTS):
            session.range(0).sameSemantics(session.range(0))
