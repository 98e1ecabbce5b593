"""Copies a transform so that `date.today()` and `datetime.now()` in its module return an earlier time."""

from __future__ import annotations

import datetime as real
from collections.abc import Callable
from functools import partial
from types import FunctionType, SimpleNamespace
from typing import Any

_SHIFT = real.timedelta(days=400, hours=5)
"""Changes the year, month, day and hour. It goes back, so that a cache's expiry is at worst too early."""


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


_MODULE = SimpleNamespace(**vars(real) | {"date": _Date, "datetime": _DateTime})
_STAND_INS: dict[int, object] = {id(real): _MODULE, id(real.date): _Date, id(real.datetime): _DateTime}


def with_earlier_clock(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return the copy. The module itself stays as it is, because other threads may be running the transform."""
    if isinstance(function, partial):
        return partial(with_earlier_clock(function.func), *function.args, **function.keywords)
    if not isinstance(function, FunctionType) or not any(
        id(each) in _STAND_INS for each in function.__globals__.values()
    ):
        return function
    module, names = function.__globals__, dict[str, Any]()

    def copied(value: Any) -> Any:
        if not (isinstance(value, FunctionType) and value.__globals__ is module):
            return _STAND_INS.get(id(value), value)
        copy = FunctionType(value.__code__, names, value.__name__, value.__defaults__, value.__closure__)
        copy.__kwdefaults__, copy.__annotations__ = value.__kwdefaults__, value.__annotations__
        return copy

    names.update({"__name__": module.get("__name__"), "__builtins__": module.get("__builtins__")})
    names.update({name: copied(value) for name, value in [*module.items()]})
    return copied(function)
