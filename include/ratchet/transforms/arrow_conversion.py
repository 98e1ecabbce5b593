"""Converts the Arrow columns that a transform or a UDF returns. Only unusual ones are converted value by value."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types
from pyspark.sql.pandas.types import from_arrow_type
from pyspark.sql.types import DataType

from ratchet.transforms.conversion import EXACT_FLOATS, MAX_FLOAT32, Convert, converter

_TEXT = (pa.string(), pa.large_string(), pa.string_view())
_BYTES = (pa.binary(), pa.large_binary(), pa.binary_view())


def array_converter(
    target: pa.DataType, maker: str, declared: DataType | None = None, whole: DataType | None = None
) -> Convert:
    """Return a function that gives an Arrow array the target type, or raises ConversionError."""
    convert = converter(declared or from_arrow_type(target), maker, whole=whole)

    def convert_array(column: Any) -> Any:
        if not isinstance(column, pa.Array | pa.ChunkedArray) or column.type == target:
            return column
        if (cast := exact_cast(column, target)) is not None:
            return cast
        return pa.array([convert(value) for value in column.to_pylist()], target)

    return convert_array


def exact_cast(column: Any, target: pa.DataType) -> Any:
    """Return the whole column in the target type, or None if its values must be converted one by one."""
    with suppress(pa.ArrowException):
        if _is_checked(column.type, target) or _fits(column, target):
            return column.cast(target)
    return None


def _is_checked(source: Any, target: Any) -> bool:
    """Return whether Arrow's safe cast either keeps each value or raises."""
    if source == target or types.is_null(source):
        return True
    if types.is_dictionary(source):
        return _is_checked(source.value_type, target)
    if types.is_list(target) and (types.is_list(source) or types.is_large_list(source)):
        return _is_checked(source.value_type, target.value_type)
    if types.is_struct(source) and types.is_struct(target):
        names = sorted(source.names) == sorted(target.names)
        return names and all(_is_checked(source.field(each.name).type, each.type) for each in target)
    if types.is_integer(source):
        return types.is_integer(target) or types.is_floating(target) or types.is_decimal(target)
    if types.is_timestamp(source) and types.is_timestamp(target):
        return target.tz is not None or source.tz is None
    if source == pa.float32():
        return target == pa.float64()
    is_decimal = types.is_decimal(source) and types.is_decimal(target)
    return is_decimal or any(source in kinds and target in kinds for kinds in (_TEXT, _BYTES))


def _fits(column: Any, target: pa.DataType) -> bool:
    """Check the size of doubles, which a cast does not. pandas makes them of integers beside a null."""
    limit = EXACT_FLOATS if types.is_integer(target) else MAX_FLOAT32 if target == pa.float32() else 0
    return column.type == pa.float64() and (pc.max(pc.abs(column)).as_py() or 0) < limit
