"""Query plans as text, which the public `DataFrame.explain` only prints."""

from __future__ import annotations

from typing import Any

from pyspark.sql import DataFrame


def explain(query: DataFrame) -> str:
    """Return the parsed, analyzed, optimized and physical plans, without running the query."""
    frame: Any = query
    if "_jdf" in vars(frame):
        return frame._jdf.queryExecution().toString()
    return frame._explain_string(extended=True)
