"""Wraps each kind of UDF, on the worker, in the conversion of its arguments and results."""

from __future__ import annotations

import inspect
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import numpy as np
import pandas as pd
from pyspark.sql.types import DataType, IntegralType, StructType

from ratchet.spark.udfs.arguments import as_in_pyspark, exact, joined, pieces, with_nan
from ratchet.spark.udfs.columns import arrow_converter, pandas_converter, table_converter
from ratchet.spark.udfs.positions import keeping_positions
from ratchet.spark.udfs.worker import Worker, refuse_pandas
from ratchet.transforms.conversion import ConversionError, Convert, converter

Function = Callable[..., Any]
Wrapper = Callable[[Worker, Any, Any, str], Any]
"""Takes the worker, the user's function, its declared type and its name for messages."""


def _held(worker: Worker, wrapper: Any, function: Any) -> Any:
    wrapper.worker = worker
    # Spark passes a group's key only to a function with a parameter for it.
    with suppress(TypeError, ValueError):
        wrapper.__signature__ = inspect.signature(function, follow_wrapped=False)
    return wrapper


def _returning(worker: Worker, function: Function, convert: Convert) -> Function:
    return _held(worker, lambda *args, **named: convert(function(*args, **named)), function)


def _yielding(worker: Worker, function: Function, convert: Convert) -> Function:
    return _held(worker, lambda *args, **named: _each(convert, function(*args, **named)), function)


def _each(convert: Convert, results: Any) -> Any:
    return map(convert, results) if isinstance(results, Iterable) else results


def _use_pandas(worker: Worker, udf: str) -> None:
    if not worker.correct_pandas(exact):
        raise ConversionError(
            f"this version of Spark cannot give exact integers to the pandas UDF {udf}. Use a plain UDF."
        )


def of_tables(wrapper: Wrapper) -> Wrapper:
    """Extend the wrapper of a function that takes whole rows, and can return any number."""
    return lambda worker, function, declared, udf: wrapper(
        worker, _held(worker, keeping_positions(function, declared, udf), function), declared, udf
    )


def plain(worker: Worker, function: Function, declared: DataType, udf: str) -> Function:
    return _returning(worker, function, converter(declared, f"the UDF {udf}"))


def plain_in_arrow(worker: Worker, function: Function, declared: DataType, udf: str) -> Function:
    worker.correct_pandas(partial(refuse_pandas, udf))
    return plain(worker, function, declared, udf)


def pandas_scalar(worker: Worker, function: Function, declared: DataType, udf: str) -> Function:
    _use_pandas(worker, udf)
    convert = pandas_converter(declared, udf)
    checked: list[str] = []

    def call(arguments: list[Any], names: list[str]) -> Any:
        count = len(arguments) - len(names)
        return function(*arguments[:count], **dict(zip(names, arguments[count:], strict=True)))

    def wrapper(*args: Any, **named: Any) -> Any:
        positions, results = [], []
        for rows, arguments in pieces([*args, *named.values()]):
            try:
                result = call(arguments, list(named))
            except (TypeError, ValueError, AttributeError):
                # Most of numpy refuses objects.
                if (retry := with_nan(arguments)) is None:
                    raise
                result = call(retry, list(named))
            if rows is not None and len(result) != len(rows):
                raise ConversionError(
                    f"the UDF {udf} returned {len(result)} rows for {len(rows)}. Return one for each."
                )
            positions.append(rows)
            results.append(convert(result))
        result = joined(positions, results)
        if len(positions) > 1 and not checked and (nulls := np.asarray(result.isna())).any():
            checked.append(udf)
            whole = nulls
            with suppress(Exception):
                whole = np.asarray(call(as_in_pyspark([*args, *named.values()]), list(named)).isna())
            # The split would hide this from ratchet's probe, and leave the nulls as they are.
            if whole.shape == nulls.shape and (nulls & ~whole).any():
                raise ConversionError(
                    f"the UDF {udf} fills nulls from other rows, so its result depends on the batch. Fill them from "
                    "the same row or with a constant."
                )
        return result

    return _held(worker, wrapper, function)


def pandas_scalar_iterator(worker: Worker, function: Function, declared: DataType, udf: str) -> Function:
    _use_pandas(worker, udf)
    convert = pandas_converter(declared, udf)

    def wrapper(batches: Iterator[Any]) -> Iterator[Any]:
        waiting: deque[tuple[int, list[Any]]] = deque()

        def split() -> Iterator[Any]:
            for batch in batches:
                arguments = batch if isinstance(batch, tuple) else (batch,)
                parts = list(pieces(arguments))
                waiting.append((len(arguments[0]), [rows for rows, _ in parts]))
                yield from (tuple(part) if isinstance(batch, tuple) else part[0] for _, part in parts)

        # The function may return its rows in batches of any size.
        results: list[Any] = []
        for result in function(split()):
            results.append(convert(result))
            while waiting and sum(map(len, results)) >= waiting[0][0]:
                (count, positions), ready = waiting.popleft(), joined([None], results)
                results = [ready.iloc[count:]] if len(ready) > count else []
                yield joined(positions, [ready.iloc[:count]])
        # Spark reports too few or too many rows.
        yield from results

    return _held(worker, wrapper, function)


def pandas_map(worker: Worker, function: Function, declared: DataType, udf: str) -> Function:
    def call(frames: Iterator[Any]) -> Any:
        return function(part for frame in frames for _, (part,) in pieces([frame]))

    return pandas_group_iterator(worker, call, declared, udf)


def pandas_group(worker: Worker, function: Function, declared: DataType, udf: str) -> Function:
    _use_pandas(worker, udf)
    return _returning(worker, function, pandas_converter(declared, udf))


def pandas_group_iterator(worker: Worker, function: Function, declared: DataType, udf: str) -> Function:
    _use_pandas(worker, udf)
    return _yielding(worker, function, pandas_converter(declared, udf))


def pandas_aggregate(worker: Worker, function: Function, declared: DataType, udf: str) -> Function:
    _use_pandas(worker, udf)
    convert = converter(declared, f"the UDF {udf}", nan_is_null=True)
    # Spark puts a window's results into one Series, where None would make floats of the integers.
    null = pd.NA if isinstance(declared, IntegralType) else None
    return _returning(worker, function, lambda value: null if (result := convert(value)) is None else result)


def arrow_scalar(worker: Worker, function: Function, declared: DataType, udf: str) -> Function:
    return _returning(worker, function, arrow_converter(declared, udf))


def arrow_scalar_iterator(worker: Worker, function: Function, declared: DataType, udf: str) -> Function:
    return _yielding(worker, function, arrow_converter(declared, udf))


def arrow_group(worker: Worker, function: Function, declared: StructType, udf: str) -> Function:
    return _returning(worker, function, table_converter(declared, udf))


def arrow_map(worker: Worker, function: Function, declared: StructType, udf: str) -> Function:
    return _yielding(worker, function, table_converter(declared, udf))


def plain_table(worker: Worker, handler: type, declared: StructType, udf: str) -> type:
    convert = converter(declared, f"the UDF {udf}")
    # Only a row of one column may be a bare value.
    is_bare = len(declared) == 1
    return _table(worker, handler, lambda row: convert((row,) if is_bare and not _is_row(row) else row))


def arrow_table(worker: Worker, handler: type, declared: StructType, udf: str) -> type:
    return _table(worker, handler, table_converter(declared, udf))


def _is_row(value: object) -> bool:
    return value is None or isinstance(value, tuple | list | dict) or hasattr(value, "__dict__")


def _table(worker: Worker, handler: type, convert: Convert) -> type:
    names = [name for name in ("eval", "terminate") if hasattr(handler, name)]
    methods = {name: _yielding(worker, getattr(handler, name), convert) for name in names}
    return type(handler.__name__, (handler,), methods)
