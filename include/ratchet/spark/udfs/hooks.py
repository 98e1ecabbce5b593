"""Replaces each UDF that a session sends to Spark by its wrapper. The name and the type in the plan stay the same."""

from __future__ import annotations

import inspect
import operator
import pickle
import zlib
from collections.abc import Callable
from contextlib import ExitStack
from copy import copy
from functools import cache
from importlib import import_module
from typing import Any

import pyspark
from pyspark import cloudpickle
from pyspark.sql.types import DataType

from ratchet import patches
from ratchet.errors import TransformError
from ratchet.spark.shipping.unpickling import Call
from ratchet.spark.udfs import arguments, columns, positions, worker, wrappers
from ratchet.transforms import arrow_conversion, conversion, multiplied
from ratchet.values.own_code import place

_PICKLED, _ARROW, _PICKLED_TABLE, _ARROW_TABLE = 100, 101, 300, 301
_WRAPPERS: dict[int, wrappers.Wrapper] = {
    _PICKLED: wrappers.plain,
    _ARROW: wrappers.plain_in_arrow,
    200: wrappers.pandas_scalar,
    204: wrappers.pandas_scalar_iterator,
    205: wrappers.of_tables(wrappers.pandas_map),
    216: wrappers.of_tables(wrappers.pandas_group_iterator),
    **dict.fromkeys((201, 206), wrappers.of_tables(wrappers.pandas_group)),
    **dict.fromkeys((202, 203, 217), wrappers.pandas_aggregate),
    250: wrappers.arrow_scalar,
    251: wrappers.arrow_scalar_iterator,
    **dict.fromkeys((207, 215), wrappers.of_tables(wrappers.arrow_map)),
    **dict.fromkeys((209, 210), wrappers.of_tables(wrappers.arrow_group)),
    **dict.fromkeys((252, 253, 254), wrappers.plain),
    _PICKLED_TABLE: wrappers.plain_table,
    302: wrappers.arrow_table,
}
"""By `PythonEvalType`, whose numbers are part of Spark's protocol. Older versions lack some of its names."""

for _module in (arguments, arrow_conversion, columns, conversion, multiplied, positions, worker, wrappers):
    cloudpickle.register_pickle_by_value(_module)


def wrapped(function: Any, name: str, declared: DataType | None, kind: int) -> tuple[Any, int]:
    """Return what to pickle in place of a user's function, and its `PythonEvalType`."""
    module = getattr(function, "__module__", None) or ""
    if module.startswith("ratchet."):
        return function, kind
    # These pass the values through pandas, where a null turns the other rows' integers into floats.
    if kind == _ARROW_TABLE:
        kind = _PICKLED_TABLE
    elif kind == _ARROW and pyspark.__version__.startswith("4.0."):
        kind = _PICKLED
    if code := getattr(inspect.unwrap(function), "__code__", None):
        name += place([(code.co_filename, code.co_firstlineno, name)], module.partition(".")[0])
    if kind not in _WRAPPERS or declared is None:
        raise TransformError(
            f"ratchet cannot check the results of the UDF {name}. Use a plain, pandas or Arrow UDF with a return type."
        )
    # The worker is prepared first, because unpickling the function imports the user's module.
    prepared = Call(operator.call, (_packed(worker.prepare_worker),))
    return Call(operator.call, (_packed(_WRAPPERS[kind]), prepared, function, declared, name)), kind


@cache
def _packed(function: Callable[..., Any]) -> Call:
    """Pickle a function once. That takes milliseconds, and Connect pickles each UDF again for every request."""
    return Call(pickle.loads, (Call(zlib.decompress, (zlib.compress(cloudpickle.dumps(function)),)),))


def hook_classic() -> Callable[[], None]:
    """Wrap the UDFs of classic sessions, and return a function that undoes this."""
    functions = patches.original(import_module("pyspark.sql.udf"), "UserDefinedFunction")
    tables = patches.original(import_module("pyspark.sql.udtf"), "UserDefinedTableFunction")
    with ExitStack() as undo:
        for kind, name in (functions, "_judf"), (tables, "_judtf"):
            undo.callback(patches.replace, kind, name, patches.original(kind, name))
            # PySpark's property keeps its result, which would outlast this hook or hide the function from it.
            patches.replace(kind, name, property(_creating(patches.original(kind, f"_create{name}"))))
        return undo.pop_all().close


def _creating(create: Callable[[Any, Any], Any]) -> Callable[[Any], Any]:
    def create_wrapped(udf: Any) -> Any:
        udf = copy(udf)
        function, udf.evalType = wrapped(udf.func, udf._name, udf.returnType, udf.evalType)
        return create(udf, function)

    return create_wrapped


def hook_connect(is_hooked: Callable[[object], bool]) -> None:
    """Wrap the UDFs of the Connect clients for which `is_hooked` holds."""
    from pyspark.sql.connect import expressions, plan

    functions = patches.original(expressions, "CommonInlineUserDefinedFunction")
    tables = patches.original(plan, "CommonInlineUserDefinedTableFunction")
    targets = (functions, "to_plan"), (functions, "to_plan_udf"), (tables, "plan"), (tables, "udtf_plan")
    # Find all targets first, so that a retry after a failure wraps none of them twice.
    for kind, name, method in [(kind, name, patches.original(kind, name)) for kind, name in targets]:
        patches.replace(kind, name, _planning(method, "_return_type" if kind is tables else "_output_type", is_hooked))


def _planning(method: Callable[[Any, Any], Any], type_field: str, is_hooked: Callable[[object], bool]) -> Any:
    from pyspark.sql.connect.types import UnparsedDataType

    def to_plan(call: Any, client: Any) -> Any:
        # A Python data source is registered through the same class, and has no `_eval_type`.
        if not is_hooked(client) or not hasattr(call._function, "_eval_type"):
            return method(call, client)
        call, udf = copy(call), copy(call._function)
        declared = patches.original(udf, type_field)
        if isinstance(declared, UnparsedDataType):
            declared = client._analyze(method="ddl_parse", ddl_string=declared.data_type_string).parsed
            patches.replace(udf, type_field, declared)
        udf._func, udf._eval_type = wrapped(udf._func, call._function_name, declared, udf._eval_type)
        call._function = udf
        return method(call, client)

    return to_plan
