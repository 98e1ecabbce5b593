"""Reads the time zone rules of Spark's JVM."""

from __future__ import annotations

from pyspark.errors import PySparkException
from pyspark.sql import SparkSession
from pyspark.sql import functions as F


def utc_offsets(session: SparkSession, zone: str, instants: range) -> list[int] | None:
    """Return the zone's offset in seconds at each Unix time, or None if Spark does not know the zone."""
    local = F.unix_seconds(F.from_utc_timestamp(F.timestamp_seconds("id"), zone))
    try:
        rows = session.range(instants.start, instants.stop, instants.step, 1).select(local - F.col("id")).collect()
    except PySparkException as error:
        if zone in str(error) and ("Unknown time-zone ID" in str(error) or "INVALID_TIMEZONE" in str(error)):
            return None
        raise
    return [offset for (offset,) in rows]
