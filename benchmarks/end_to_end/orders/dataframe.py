"""The job as a DataFrame transform, which Structured Streaming runs too."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F


def transform(records: DataFrame, *, name: str) -> dict[str, DataFrame]:
    orders = records.withColumn("country", F.upper("country"))
    items = orders.drop("_n").select("*", F.posexplode("items").alias("_n", "item"))
    lines = items.select(
        "*", "item.sku", "item.quantity", (F.col("item.quantity") * F.col("item.cents")).alias("cents")
    )
    return {
        f"{name}_orders": orders.withColumn("line_count", F.size("items")),
        f"{name}_lines": lines,
        f"{name}_revenue": lines.withColumn("day", F.to_date("placed_at")),
    }
