"""The DataFrame transforms. They pass every column through, so the workload measures the DataFrame path itself."""

from __future__ import annotations

from pyspark.sql import DataFrame


def dataframe(df: DataFrame) -> dict[str, DataFrame]:
    return {"dataframe_rows": df}


def dataframe_warmup(df: DataFrame) -> dict[str, DataFrame]:
    return {"dataframe_warmup_rows": df}
