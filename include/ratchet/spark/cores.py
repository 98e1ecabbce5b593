"""The number of tasks that Spark can run at once."""

from __future__ import annotations

import re

from pyspark.sql import SparkSession

from ratchet.spark.explain import explain


def cores_of(spark: SparkSession) -> int | None:
    """Return the default parallelism. Spark Connect has no call for it, but shows it in the plan of a range."""
    plan = explain(spark.range(1_000_000))
    splits = re.search(r"splits=(?:Some\()?(\d+)", plan)
    return int(splits[1]) if splits else None
