"""Lets a module declare PySpark UDFs without a Spark session.

PySpark parses a type string in the JVM, and binds a UDF to either Spark Connect or one classic context. But Spark's
workers, the commit task and the DAG processor import the user's modules without a session. A UDF that is declared
during an import is therefore created when it is used. PySpark has no hook for this, so its decorators are wrapped.
"""

from __future__ import annotations

import inspect
import sys
import traceback
from collections.abc import Callable, Sequence
from functools import cache, update_wrapper, wraps
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

_DECORATORS = {
    "udf": "pyspark.sql.functions.builtin",
    "pandas_udf": "pyspark.sql.pandas.functions",
    "arrow_udf": "pyspark.sql.pandas.functions",
}
_ORIGINALS: dict[str, Callable[..., Any]] = {}


class DeferredUdf:
    """A UDF that is created in the active session each time it is used."""

    def __init__(self, decorator: str, function: Callable[..., Any], args: Sequence[Any], options: dict[str, Any]):
        update_wrapper(self, function, updated=())
        self.func, self.deterministic = function, True
        self._decorator, self._args, self._options = decorator, args, options

    @property
    def has_type_string(self) -> bool:
        return any(isinstance(value, str) for value in (*self._args, *self._options.values()))

    def asNondeterministic(self) -> DeferredUdf:
        self.deterministic = False
        return self

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._create()(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        if name not in ("returnType", "evalType", "_unwrapped"):
            raise AttributeError(name)
        return getattr(self._create(), name)

    def _create(self) -> Any:
        udf = _ORIGINALS[self._decorator](self.func, *self._args, **self._options)
        return udf if self.deterministic else udf.asNondeterministic()


@cache
def defer_udfs() -> None:
    """Defer the UDFs of the modules that this process imports from now on. This does not import PySpark."""
    if "pyspark" in sys.modules:
        _wrap_decorators()
    else:
        sys.meta_path.insert(0, _PySparkFinder())


def _wrap_decorators() -> None:
    public = import_module("pyspark.sql.functions")
    for name, module in _DECORATORS.items():
        if name not in _ORIGINALS and hasattr(public, name):
            _ORIGINALS[name] = getattr(public, name)
            vars(public)[name] = vars(sys.modules.get(module, public))[name] = _deferring(name)


def _deferring(name: str) -> Callable[..., Any]:
    from pyspark.sql.types import DataType

    @wraps(_ORIGINALS[name])
    def declare(f: Any = None, *args: Any, **options: Any) -> Any:
        if not _is_importing():
            return _ORIGINALS[name](f, *args, **options)
        if callable(f) and not isinstance(f, DataType):
            return DeferredUdf(name, f, args, options)

        def decorate(function: Callable[..., Any]) -> DeferredUdf:
            return DeferredUdf(name, function, args if f is None else (f, *args), options)

        return decorate

    return declare


def _is_importing() -> bool:
    frames = (frame for frame, _ in traceback.walk_stack(inspect.currentframe()))
    return any(each.f_code.co_name == "<module>" and each.f_globals.get("__name__") != "__main__" for each in frames)


class _PySparkFinder:
    """Wraps the decorators once PySpark is imported, which takes too long to do for every DAG file."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name) if name == "pyspark" else None
        if spec and spec.loader:
            spec.loader = _PySparkLoader(spec, spec.loader)
        return spec


class _PySparkLoader(Loader):
    def __init__(self, spec: ModuleSpec, loader: Loader):
        self._spec, self._loader = spec, loader

    def exec_module(self, module: ModuleType) -> None:
        self._spec.loader = vars(module)["__loader__"] = self._loader
        self._loader.exec_module(module)
        _wrap_decorators()
