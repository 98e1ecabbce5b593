"""Follows the positions through `mapInPandas`, `applyInPandas` and their Arrow forms."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pandas as pd
import pyarrow as pa
from pyspark.sql.types import StructType

from ratchet.transforms.conversion import ConversionError
from ratchet.transforms.multiplied import REMEDY, first_multiplied, identities

ADDED = "ratchet.position"
"""The metadata key of a column that ratchet has added to the user's rows."""
_TABLES = (pd.DataFrame, pa.Table, pa.RecordBatch)


def keeping_positions(function: Callable[..., Any], declared: StructType, udf: str) -> Callable[..., Any]:
    """Wrap a function whose last argument and result are a table, or an iterator of tables."""
    added = [field.name for field in declared if ADDED in field.metadata]

    def call(*args: Any) -> Any:
        given, returned = [], []

        def taken(rows: Any) -> Any:
            given.append(identities(rows))
            return rows

        def completed(rows: Any) -> Any:
            returned.append(identities(rows))
            # The writer refuses a row without a position. Rows that serve as a lookup need none.
            for name in (name for name in added if name not in returned[-1] and isinstance(rows, _TABLES)):
                is_pandas = isinstance(rows, pd.DataFrame)
                rows = rows.assign(**{name: None}) if is_pandas else rows.append_column(name, pa.nulls(len(rows)))
            return rows

        def checked(results: Any) -> Iterator[Any]:
            yield from map(completed, results)
            if position := first_multiplied(given, returned):
                partition, offset = position
                raise ConversionError(
                    f"the UDF {udf} repeats the record at partition {partition}, offset {offset}. {REMEDY}"
                )

        *key, rows = args
        result = function(*key, taken(rows) if isinstance(rows, _TABLES) else map(taken, rows))
        return [*checked([result])][0] if isinstance(result, _TABLES) else checked(result)

    return call
