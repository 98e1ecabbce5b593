"""Converts the columns that pandas and Arrow UDFs return. Only unusual ones are converted value by value."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
from pyspark.sql.pandas.types import to_arrow_type
from pyspark.sql.types import DataType, StructType

from ratchet.transforms.arrow_conversion import array_converter, exact_cast
from ratchet.transforms.conversion import INTEGER_BITS, Convert, converter

_UTC = ("None", "UTC")


def pandas_converter(declared: DataType, udf: str, whole: DataType | None = None) -> Convert:
    """Return a function that gives a Series or DataFrame the declared type. Spark reports any other object."""
    convert, name = converter(declared, f"the UDF {udf}", nan_is_null=True, whole=whole), declared.typeName()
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
        if not _fits(column, declared):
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


def _fits(column: pd.Series[Any], declared: DataType) -> bool:
    """Return whether `astype` is sure to be exact."""
    if (name := declared.typeName()) == "string":
        return pd.api.types.infer_dtype(column) == "string"
    if column.dtype.kind == "M" and (isinstance(column.dtype, pd.ArrowDtype) or str(column.dt.tz) not in _UTC):
        return False
    is_plain = column.dtype.kind in "iufbM" and _dtype(name) is not object
    return is_plain and exact_cast(pa.Array.from_pandas(column), _arrow_type(declared)) is not None


def _positions(names: list[str], labels: Sequence[object]) -> Sequence[int]:
    """Return where each declared column is: by name if all are there, and otherwise by position."""
    return [labels.index(name) for name in names] if set(names) <= set(labels) else range(len(labels))


def arrow_converter(declared: DataType, udf: str, whole: DataType | None = None) -> Convert:
    """Return a function that gives an Arrow array the declared type. Spark reports any other object."""
    return array_converter(_arrow_type(declared), f"the UDF {udf}", declared, whole)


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
