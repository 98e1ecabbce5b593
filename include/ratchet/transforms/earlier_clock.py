"""Copies a transform so that the clocks of `datetime`, `time` and pandas give its module an earlier time."""

from __future__ import annotations

import datetime as real
import sys
import time
from collections.abc import Callable
from functools import partial
from importlib import import_module
from types import FunctionType, ModuleType
from typing import Any, NoReturn

from ratchet.spec.udfs import DeferredUdf

_SHIFT = real.timedelta(days=40 * 365 + 50, hours=5)
"""Changes the year, month, day and hour. It goes back, so that a cache's expiry is at worst too early."""
_NOW = ("now", "today", "utcnow")


class _StandIn(type):
    def __call__(cls, *args: Any, **kwargs: Any) -> Any:
        return cls.__mro__[1](*args, **kwargs)

    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, cls.__mro__[1])


class _Date(real.date, metaclass=_StandIn):
    @classmethod
    def today(cls) -> Any:
        return real.date.today() - _SHIFT


class _DateTime(real.datetime, metaclass=_StandIn):
    @classmethod
    def now(cls, tz: real.tzinfo | None = None) -> Any:
        return real.datetime.now(tz) - _SHIFT

    @classmethod
    def today(cls) -> Any:
        return cls.now()

    @classmethod
    def utcnow(cls) -> Any:
        return cls.now(real.UTC).replace(tzinfo=None)


class _Module:
    """A module with some other attributes."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, name: str) -> Any:
        value = getattr(import_module(self._name), name)
        return _stand_in(value) if not isinstance(value, ModuleType) else value

    def __reduce__(self) -> tuple[type[_Module], tuple[str]]:
        return _Module, (self._name,)


class _Timestamp:
    """`pandas.Timestamp`, whose class is implemented in C."""

    def __getattr__(self, name: str) -> Any:
        value = getattr(import_module("pandas").Timestamp, name)
        return (lambda *args, **options: value(*args, **options) - _SHIFT) if name in _NOW else value

    def __call__(self, *args: Any, **options: Any) -> Any:
        value = import_module("pandas").Timestamp(*args, **options)
        return value - _SHIFT if args and isinstance(args[0], str) and args[0] in _NOW else value

    def __reduce__(self) -> tuple[type[_Timestamp], tuple[()]]:
        return _Timestamp, ()


def _time() -> float:
    return time.time() - _SHIFT.total_seconds()


def _strftime(layout: str, moment: Any = None) -> str:
    return time.strftime(layout, moment or _gmtime())


def _gmtime(seconds: float | None = None) -> time.struct_time:
    return time.gmtime(_time() if seconds is None else seconds)


def _sleep(_: float) -> NoReturn:
    raise RuntimeError("a wait for the earlier clock might never end")


_STAND_INS: dict[int, object] = {
    id(real.date): _Date,
    id(real.datetime): _DateTime,
    id(time.time): _time,
    id(time.strftime): _strftime,
    id(time.gmtime): _gmtime,
    id(time.localtime): _gmtime,
    id(time.sleep): _sleep,
}


def _stand_in(value: object) -> object:
    if isinstance(value, ModuleType) and value.__name__ in ("datetime", "time", "pandas"):
        return _Module(value.__name__)
    is_timestamp = "pandas" in sys.modules and value is getattr(sys.modules["pandas"], "Timestamp", _Timestamp)
    return _Timestamp() if is_timestamp else _STAND_INS.get(id(value), value)


def with_earlier_clock(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return the copy. The module itself stays as it is, because other threads may be running the transform."""
    if isinstance(function, partial):
        return partial(with_earlier_clock(function.func), *function.args, **function.keywords)
    if not isinstance(function, FunctionType):
        return function
    if all(_stand_in(each) is each for each in [*function.__globals__.values()]):
        return function
    module, names = function.__globals__, dict[str, Any]()

    def copied(value: Any) -> Any:
        if isinstance(value, DeferredUdf):
            udf = object.__new__(DeferredUdf)
            vars(udf).update(vars(value), func=copied(value.func))
            return udf
        if not (isinstance(value, FunctionType) and value.__globals__ is module):
            return _stand_in(value)
        copy = FunctionType(value.__code__, names, value.__name__, value.__defaults__, value.__closure__)
        copy.__kwdefaults__, copy.__annotations__ = value.__kwdefaults__, value.__annotations__
        return copy

    names.update({"__name__": module.get("__name__"), "__builtins__": module.get("__builtins__")})
    names.update({name: copied(value) for name, value in [*module.items()]})
    return copied(function)
