"""Gives pandas UDFs exact integers and booleans, in dtypes that do not depend on the other rows of the batch.

One null turns a column of integers into floats, and a column of booleans into objects. pandas' nullable dtypes alone
are no remedy: `map` and `apply` still pass floats, and `numpy.select` refuses them. So a batch is split by which of
these columns are null, and each row gets the dtypes that it would get alone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa

Piece = tuple[Any, list[Any]]
"""The positions of some rows in their batch, or None for all, and the arguments for these rows."""


def exact(array: Any, converted: Any) -> Any:
    """Correct Spark's conversion of an Arrow array to a Series or DataFrame."""
    if isinstance(converted, pd.DataFrame):
        for position, field in enumerate(array.flatten()):
            if _has_null_integer(field):
                converted.isetitem(position, exact(field, converted.iloc[:, position]))
        return converted
    if not _has_null_integer(array):
        return converted
    if _is_integral(array.type):
        nullable = pd.array(np.empty(0, array.type.to_pandas_dtype())).dtype
        return array.to_pandas(types_mapper=lambda _: nullable).rename(converted.name)
    values = [_nested(value, array.type) for value in array.to_pylist()]
    return pd.Series(values, dtype=object, name=converted.name)


def _is_integral(kind: pa.DataType) -> bool:
    return pa.types.is_integer(kind) or pa.types.is_boolean(kind)


def _has_null_integer(array: Any) -> bool:
    if isinstance(array, pa.ChunkedArray):
        return any(map(_has_null_integer, array.chunks))
    if pa.types.is_struct(array.type):
        return any(map(_has_null_integer, array.flatten()))
    if pa.types.is_list(array.type) or pa.types.is_map(array.type):
        return _has_null_integer(array.values)
    return _is_integral(array.type) and array.null_count > 0


def _nested(value: Any, kind: Any) -> Any:
    """Return a value in the form that Spark gives it, except that integers beside a null stay integers."""
    if value is None:
        return None
    if pa.types.is_struct(kind):
        return {field.name: _nested(value[field.name], field.type) for field in kind}
    if pa.types.is_map(kind):
        return {_nested(key, kind.key_type): _nested(item, kind.item_type) for key, item in value}
    if pa.types.is_list(kind):
        element = kind.value_type
        if pa.types.is_floating(element) or (_is_integral(element) and None not in value):
            return np.array(value, element.to_pandas_dtype())
        return np.fromiter((_nested(each, element) for each in value), object, len(value))
    return pd.Timestamp(value.replace(tzinfo=None)) if isinstance(value, datetime) else value


def pieces(arguments: Sequence[Any]) -> Iterator[Piece]:
    """Split a batch, so that each column of integers or booleans has only nulls, or none and a numpy dtype."""
    masks = [column.isna().to_numpy() for each in arguments for column in _columns(each) if _is_nullable(column)]
    if not masks:
        yield None, list(arguments)
    elif not any(mask.any() for mask in masks):
        yield None, [_changed(each, _narrowed) for each in arguments]
    else:
        nulls = pd.DataFrame(dict(enumerate(masks)))
        for rows in nulls.groupby(list(nulls), sort=False).indices.values():
            yield rows, [_changed(each.iloc[rows].reset_index(drop=True), _narrowed) for each in arguments]


def joined(positions: Sequence[Any], results: Sequence[Any]) -> Any:
    """Put the results for all pieces of a batch into the batch's order."""
    result = results[0] if len(results) == 1 else pd.concat(results, ignore_index=True)
    if positions[0] is None:
        return result
    return result.iloc[np.argsort(np.concatenate(positions), kind="stable")].reset_index(drop=True)


def with_nan(arguments: Sequence[Any]) -> list[Any] | None:
    """Return a piece whose null integers are floats, as numpy's functions require, or None if it has none."""
    if not any(_is_blank(column) for each in arguments for column in _columns(each)):
        return None
    return [_changed(each, lambda column: column.astype(float), _is_blank) for each in arguments]


def as_in_pyspark(arguments: Sequence[Any]) -> list[Any]:
    """Return a whole batch in PySpark's inexact dtypes."""
    return [_changed(each, lambda column: column.astype(object if _is_bool(column) else float)) for each in arguments]


def _columns(argument: Any) -> list[Any]:
    return [column for _, column in argument.items()] if isinstance(argument, pd.DataFrame) else [argument]


def _is_nullable(column: Any) -> bool:
    return isinstance(getattr(column, "array", None), pd.arrays.IntegerArray | pd.arrays.BooleanArray)


def _is_bool(column: Any) -> bool:
    return column.dtype.kind == "b"


def _is_blank(column: Any) -> bool:
    return isinstance(column, pd.Series) and column.dtype == object and len(column) > 0 and column.iloc[0] is np.nan


def _changed(argument: Any, change: Callable[[Any], Any], applies: Callable[[Any], bool] = _is_nullable) -> Any:
    if not isinstance(argument, pd.DataFrame):
        return change(argument) if applies(argument) else argument
    frame = argument.copy(deep=False)
    for position, column in enumerate(_columns(argument)):
        if applies(column):
            frame.isetitem(position, change(column))
    return frame


def _narrowed(column: Any) -> Any:
    """Nulls compare as they do in PySpark, but are objects, so that `fillna` keeps another column's digits."""
    if not column.hasnans:
        return column.astype(column.dtype.numpy_dtype)
    return pd.Series([None if _is_bool(column) else np.nan] * len(column), dtype=object, name=column.name)
