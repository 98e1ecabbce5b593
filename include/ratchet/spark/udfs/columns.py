"""Converts the columns that pandas and Arrow UDFs return. Only unusual ones are converted value by value."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
from pyspark.sql.pandas.types import from_arrow_type, to_arrow_type
from pyspark.sql.types import DataType, StructType

from ratchet.spark.udfs.values import EXACT_FLOATS, INTEGER_BITS, MAX_FLOAT32, Convert, converter


def pandas_converter(declared: DataType, udf: str, whole: DataType | None = None) -> Convert:
    """Return a function that gives a Series or DataFrame the declared type. Spark reports any other object."""
    convert, name = converter(declared, udf, nan_is_null=True, whole=whole), declared.typeName()
    dtype = _dtype(name)
    fields = declared.fields if isinstance(declared, StructType) else []
    parts = [pandas_converter(field.dataType, udf, whole or declared) for field in fields]

    def convert_column(column: Any) -> Any:
        if isinstance(column, pd.DataFrame):
            positions = _positions([field.name for field in fields], list(column.columns))
            frame = column.copy(deep=False)
            for position, part in zip(positions, parts, strict=False):
                frame.isetitem(position, part(column.iloc[:, position]))
            return frame
        if isinstance(column, np.ndarray | list | pd.Index | pd.api.extensions.ExtensionArray):
            column = pd.Series(column, dtype=object if isinstance(column, list) else None)
        if not isinstance(column, pd.Series):
            return column
        if not _fits(column, name):
            return pd.Series([convert(value) for value in column.tolist()], column.index, dtype)
        if name == "string":
            return column
        return (column.dt.tz_localize(None) if name.startswith("timestamp") else column).astype(dtype)

    return convert_column


def _dtype(name: str) -> Any:
    """Return a dtype that holds every value of the Spark type, and null."""
    if name in INTEGER_BITS:
        return f"Int{INTEGER_BITS[name]}"
    if name.startswith("timestamp"):
        return "datetime64[us]"
    return {"double": "float64", "float": "float64", "boolean": "boolean"}.get(name, object)


def _fits(column: pd.Series[Any], name: str) -> bool:
    """Return whether `astype` is sure to be exact for this Spark type."""
    kind = column.dtype.kind
    if name == "string":
        return pd.api.types.infer_dtype(column) == "string"
    if name.startswith("timestamp") and kind == "M" and not isinstance(column.dtype, pd.ArrowDtype):
        return str(column.dt.tz) in ("None", "UTC") and not column.dt.nanosecond.any()
    if (name, kind) in (("boolean", "b"), ("double", "f")):
        return True
    if kind not in "iuf" or name not in (*INTEGER_BITS, "double", "float"):
        return False
    numbers = column.dropna().to_numpy()
    if not len(numbers):
        return True
    if name in INTEGER_BITS:
        limit = 2 ** (INTEGER_BITS[name] - 1)
        if kind == "f":
            limit = min(limit, EXACT_FLOATS) if (np.floor(numbers) == numbers).all() else 0
    else:
        limit = EXACT_FLOATS if name == "double" else MAX_FLOAT32 if kind == "f" else 2**24
    return -limit < numbers.min().item() and numbers.max().item() < limit


def _positions(names: list[str], labels: Sequence[object]) -> Sequence[int]:
    """Return where each declared column is: by name if all are there, and otherwise by position."""
    return [labels.index(name) for name in names] if set(names) <= set(labels) else range(len(labels))


def arrow_converter(declared: DataType, udf: str, whole: DataType | None = None) -> Convert:
    """Return a function that gives an Arrow array the declared type. Spark reports any other object."""
    convert, target = converter(declared, udf, whole=whole), _arrow_type(declared)

    def convert_array(column: Any) -> Any:
        if not isinstance(column, pa.Array | pa.ChunkedArray) or column.type == target:
            return column
        with suppress(pa.ArrowException, TypeError):
            is_widened = pa.types.is_integer(column.type) and declared.typeName() in (*INTEGER_BITS, "double")
            if is_widened or from_arrow_type(column.type).simpleString() == declared.simpleString():
                # A safe cast raises if it would change an integer or a time.
                return column.cast(target)
        return pa.array([convert(value) for value in column.to_pylist()], target)

    return convert_array


def table_converter(declared: StructType, udf: str) -> Convert:
    """Return a function that gives an Arrow table or batch the declared schema."""
    parts = [arrow_converter(field.dataType, udf, declared) for field in declared]

    def convert_table(table: Any) -> Any:
        if not isinstance(table, pa.Table | pa.RecordBatch) or table.num_columns < len(parts):
            return table
        positions = _positions(declared.names, table.schema.names)
        columns = [part(table.column(position)) for position, part in zip(positions, parts, strict=False)]
        names = [table.schema.names[position] for position in positions[: len(parts)]]
        return type(table).from_arrays(columns, names)

    return convert_table


def _arrow_type(declared: DataType) -> pa.DataType:
    convert: Callable[..., pa.DataType] = to_arrow_type
    try:
        return convert(declared, timezone="UTC")
    except TypeError:
        # Before Spark 4.2, the zone was always UTC.
        return convert(declared)
