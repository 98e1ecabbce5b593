"""Limits the Arrow batches that Spark sends to Python by rows instead of bytes, for slices of small records.

To enforce a limit in bytes, Spark measures the whole batch after each row. That is over half of the JVM's work in a
write. The limits are settings of the session, so they change only while a single job uses it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from threading import Lock
from weakref import WeakKeyDictionary

from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

MAX_ROW_BYTES = 4_096
"""With decoded rows up to this size, a batch has 16 MiB at most, unless the transform enlarges them."""
_ROWS, _BYTES = "spark.sql.execution.arrow.maxRecordsPerBatch", "spark.sql.execution.arrow.maxBytesPerBatch"
BATCH_SETTINGS = {_ROWS: "20000"}
"""Every session starts with these. Other limits come from the transform or the server, and are respected."""


@dataclass
class _Usage:
    lock: Lock = field(default_factory=Lock)
    jobs: int = 0
    is_lifted: bool = False


_SESSIONS: WeakKeyDictionary[SparkSession, _Usage] = WeakKeyDictionary()


@contextmanager
def batch_limits(spark: SparkSession) -> Iterator[Callable[[], None]]:
    """Yield a function that lifts the limit in bytes, until the block ends or another thread enters one."""
    usage = _SESSIONS.setdefault(spark, _Usage())

    def lift() -> None:
        with usage.lock:
            if usage.jobs == 1 and all(spark.conf.get(key, None) == BATCH_SETTINGS.get(key) for key in (_ROWS, _BYTES)):
                usage.is_lifted = True
                spark.conf.set(_ROWS, "4096")
                spark.conf.set(_BYTES, str(2**31 - 1))

    def restore() -> None:
        if usage.is_lifted:
            spark.conf.unset(_BYTES)
            spark.conf.set(_ROWS, BATCH_SETTINGS[_ROWS])
            usage.is_lifted = False

    with usage.lock:
        restore()
        usage.jobs += 1
    try:
        yield lift
    finally:
        with usage.lock, suppress(PySparkException):  # A lost session raises its own error elsewhere.
            usage.jobs -= 1
            restore()
