"""The division of a slice's parts among Spark tasks."""

from __future__ import annotations

from typing import Any

from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import LongType, StructField, StructType

from ratchet.spark.cores import cores_of

_NUMBERS = StructType([StructField("id", LongType(), nullable=False)])
_TASKS_PER_CORE = 2
"""With more than one, a core that finishes early still finds work."""
_FEW_PARTS = 4
"""Up to this number, asking Spark for its cores would cost more than it saves."""


def part_numbers(spark: SparkSession, parts: int) -> DataFrame:
    """Return the numbers of a slice's parts, divided among Spark tasks.

    Each task opens its own connections, so a task takes several parts if Spark has too few cores for all of them.
    """
    cores = _fixed_cores(spark) if parts > _FEW_PARTS else None
    numbers = spark.range(0, parts, 1, min(parts, _TASKS_PER_CORE * cores) if cores else max(1, parts))
    # Spark Connect would otherwise ask the server for the schema.
    return numbers.to(_NUMBERS)


def is_connect(spark: SparkSession) -> bool:
    return getattr(spark, "session_id", None) is not None


def collect(job: DataFrame) -> list[Any]:
    """Run a job and return its rows. With Spark Connect, `collect` takes another round trip to read a setting."""
    return job.toArrow().to_pylist() if is_connect(job.sparkSession) else job.collect()


def _fixed_cores(spark: SparkSession) -> int | None:
    """Return Spark's cores, or None if it may gain executors, as a driver that was just submitted does."""
    if not is_connect(spark):
        return None
    if str(spark.conf.get("spark.dynamicAllocation.enabled", "false")).strip().lower() == "true":
        return None
    return cores_of(spark)
