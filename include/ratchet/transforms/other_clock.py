"""Copies a transform so that the user's code, including what it computed on import, sees another time.

The modules themselves stay as they are, because other threads may be running the transform.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from datetime import date, timedelta
from functools import cached_property, partial, update_wrapper
from importlib import import_module
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any, NoReturn

import numpy as np

from ratchet.spec import code
from ratchet.transforms.clock_reads import CALENDAR, CLOCK, COPY, Statement, timed_statements

_SHIFTS = (-timedelta(days=40 * 365 + 50, hours=5), timedelta(days=100 * 365 + 200, hours=11))
"""Each changes the year, month, day and hour. Every record is in the future for one, and too old for the other."""
_SMALL = 1_000
"""The values of a larger dict are data, which its copy shares."""


def with_other_clocks(transform: str) -> list[Callable[..., Any]]:
    """Return copies of `module:name` with an earlier and a later clock, or none if the clock cannot reach it."""
    module, _, name = transform.partition(":")
    if not any(timed_statements(module, name).values()):
        return []
    return [getattr(OtherClock(module, name, shift).module(module), name) for shift in _SHIFTS]


class _Module:
    """The copy of a user's module. A Spark worker that unpickles it makes its own."""

    def __init__(self, clock: OtherClock, name: str) -> None:
        self.__clock, self.__name = clock, name

    def __getattr__(self, name: str) -> Any:
        names = self.__clock.globals_of(self.__name)
        return names[name] if name in names else self.__clock.copied(getattr(import_module(self.__name), name))

    def __reduce__(self) -> tuple[Any, ...]:
        return _Module, (self.__clock, self.__name)


class OtherClock:
    """One copy. It starts with the modules' current values, and runs only the statements that depend on the clock."""

    def __init__(self, module: str, name: str, shift: timedelta) -> None:
        self._module, self._name, self._shift = module, name, shift
        self._globals: dict[str, dict[str, Any]] = {}
        self._copies: dict[int, Any] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        return OtherClock, (self._module, self._name, self._shift)

    @cached_property
    def _statements(self) -> dict[str, list[Statement]]:
        return timed_statements(self._module, self._name)

    def module(self, name: str) -> Any:
        """Return a copy if the transform uses this module of the user's, or one inside it."""
        is_used = any(f"{each}.".startswith(f"{name}.") for each in self._statements)
        return _Module(self, name) if is_used else import_module(name)

    def globals_of(self, module: str) -> dict[str, Any]:
        if module not in self._globals:
            real = dict(vars(import_module(module)))
            names = self._globals[module] = {**real, CLOCK: self, COPY: self}
            names.update({name: self.copied(value) for name, value in real.items() if not name.startswith("__")})
            for statement in self._statements.get(module, ()):
                bound = [symbol.rpartition(".")[2] for symbol in statement.binds]
                if not any(self._is_mock(real.get(name)) for name in bound):
                    # A statement that cannot run twice keeps its first result.
                    with suppress(Exception):
                        exec(statement.compiled, names)  # noqa: S102
            for name, value in [*names.items()]:
                if hasattr(type(value), "cache_clear") and value is not real.get(name):
                    # A cached function is pickled by its name, which is the original's.
                    value.__reduce_ex__ = lambda _, name=name: (getattr, (self.module(module), name))
        return self._globals[module]

    def _is_mock(self, value: object) -> bool:
        """Whether a test has put it in the place of a function, which may call a server."""
        origin = str(getattr(value, "__module__", None)) if callable(value) else None
        if origin is None or origin in self._statements:
            return False
        return origin == "unittest.mock" or code.local_file(origin, self._module) is not None

    def copied(self, value: Any) -> Any:
        """Separate the copy's state, because a cache that stored the later time would never expire."""
        if id(value) in self._copies:
            return self._copies[id(value)]
        if isinstance(value, ModuleType):
            return self.module(value.__name__) if value.__name__.partition(".")[0] in self._packages else value
        if isinstance(value, FunctionType) and value.__globals__.get("__name__") in self._statements:
            names = self.globals_of(value.__globals__["__name__"])
            function = FunctionType(value.__code__, names, None, value.__defaults__, value.__closure__)
            function.__kwdefaults__ = value.__kwdefaults__
            update_wrapper(function, value)
            vars(function).pop("__wrapped__")
            return function
        if isinstance(value, dict | list | set | SimpleNamespace) or type(value).__module__ in self._statements:
            with suppress(Exception):
                result = self._copies[id(value)] = copy(value)
                state: Any = result if isinstance(result, dict) else getattr(result, "__dict__", {})
                if result is not value and len(state) <= _SMALL:
                    state.update({key: self.copied(each) for key, each in state.items()})
                return result
        return value

    @cached_property
    def _packages(self) -> set[str]:
        return {name.partition(".")[0] for name in self._statements}

    def function(self, value: Any) -> Any:
        """Return what replaces a function that is named like a clock."""
        name = getattr(value, "__name__", "") if callable(value) else ""
        if getattr(value, "__module__", None) == "time":
            return partial(self._time_function, name)
        if name in CALENDAR and CLOCK not in getattr(value, "__globals__", ()):
            return lambda *args, **options: self.shifted(value(*args, **options))
        return value

    def shifted(self, moment: Any) -> Any:
        if isinstance(moment, np.datetime64):
            return moment + np.timedelta64(self._shift.days, "D")
        return moment + self._shift if isinstance(moment, date) else moment

    def _time_function(self, name: str, *args: Any) -> Any:
        now = time.time() + self._shift.total_seconds()
        match name, args:
            case "sleep", _:
                _refuse_to_wait()
            case "time" | "time_ns", ():
                return now if name == "time" else int(now * 1e9)
            case "gmtime" | "localtime" | "ctime", () | (None,):
                args = (now,)
            case ("asctime", ()) | ("strftime", (_,)):
                args = (*args, time.localtime(now))
            case _:
                pass
        return getattr(time, name)(*args)


def _refuse_to_wait() -> NoReturn:
    raise RuntimeError("a wait for the other clock might never end")
