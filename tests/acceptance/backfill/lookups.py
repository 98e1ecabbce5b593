"""Two ordinary PySpark jobs that cache the same file of rates, and stamp their rows."""

import os
from pathlib import Path

from pyspark.sql import functions as F

from ratchet import Append, Json, Pipeline, Topic


def spec(name):
    return Pipeline(
        name=name,
        source=Topic(name, value=Json("id bigint, v bigint")),
        transform=f"{__name__}:{name}",
        sinks=[Append(f"{name}_rows", columns="id bigint, v bigint, ingested_at timestamp")],
        schedule="@daily",
        max_failures=9,
    )


def converted(records, name):
    folder = Path(os.environ["RATCHET_TEST_HOLDS"])
    rates = records.sparkSession.read.parquet(str(folder / "rates.parquet")).cache()
    rows = records.crossJoin(rates).select("id", (F.col("v") * F.col("rate")).alias("v"))
    rows = rows.withColumn("ingested_at", F.current_timestamp())
    if (folder / f"{name}.fail").exists():
        rows = rows.where(F.raise_error(F.concat(F.lit("stamped "), F.unix_micros("ingested_at"))).isNull())
    return {f"{name}_rows": rows}


def sales(records):
    return converted(records, "sales")


def costs(records):
    return converted(records, "costs")
