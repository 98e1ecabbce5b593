"""Imports and calls a transform at another time, to test whether its rows depend on Python's clock."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Collection, Generator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from datetime import timedelta
from threading import get_ident
from traceback import walk_stack
from types import FrameType, ModuleType
from typing import Any

from ratchet import patches
from ratchet.errors import SpecError
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.user_modules import IMPORTING, fresh_modules, own_packages

SHIFTS = (-timedelta(days=40 * 365 + 50, hours=5), timedelta(days=100 * 365 + 200, hours=11))
"""Each changes the year, month, day and hour. Every record is in the future for one, and too old for the other."""
SHIFT: ContextVar[timedelta | None] = ContextVar("shift", default=None)
"""The shift of the running probe, which Spark's workers apply to its UDFs."""
IN_TEST: ContextVar[bool] = ContextVar("in_test", default=False)
"""Set by `ratchet.testing`, whose caller may have put mocks into the loaded modules."""
_CLIENTS = ("ratchet", "pyspark", "py4j")
"""Their timeouts and logins need the real time."""


@contextmanager
def shifted_transform(spec: Pipeline, shift: timedelta) -> Generator[Callable[..., Any]]:
    """Provide the transform, which sees another time until the block ends.

    It is a new copy, unless its import fails at that time, or a test's transform reads no clock on import.

    Raises:
        SpecError: Its modules cannot be imported twice in a process.
    """
    packages, function = own_packages(spec.transform_modules), spec.load_transform()
    assert function is not None
    with shifted_clock(packages, shift) as reads, fresh_modules(packages) as loaded:
        error = _import_error(spec)
        if error is None and (reads or not IN_TEST.get()):
            _keep_mocks(loaded)
            yield spec.load_transform() or function
            return
    if error and not IN_TEST.get():
        with fresh_modules(packages):
            if error := _import_error(spec):
                raise SpecError(f"{error}. Each job imports it again, so let its top-level code run twice.") from error
    with shifted_clock(packages, shift):
        yield function


def _import_error(spec: Pipeline) -> SpecError | None:
    try:
        spec.load_transform()
    except SpecError as error:
        return error
    return None


@contextmanager
def shifted_clock(packages: Collection[str], shift: timedelta) -> Generator[list[int]]:
    """Shift the clock for the packages' code, except in other running threads. Provide the last time read."""
    # It imports pytest, if that is installed.
    import time_machine

    others, sleep, reads = {each.ident for each in threading.enumerate()} - {get_ident()}, time.sleep, list[int]()

    def sleep_unless_shifted(seconds: float) -> None:
        if SHIFT.get() and seconds > 60:
            raise TimeoutError("A wait for the shifted clock would last for years.")
        sleep(seconds)

    with ExitStack() as stack:
        stack.enter_context(IMPORTING)
        patches.original(time_machine.Traveller, "time_ns")
        traveller = stack.enter_context(time_machine.travel(timedelta(0)))
        unshifted = traveller.time_ns

        def time_ns() -> int:
            if get_ident() in others or not _sees_shift(sys._getframe(1), packages, shift):
                return unshifted()
            reads[:] = [unshifted() + int(shift.total_seconds()) * 10**9]
            return reads[0]

        patches.replace(traveller, "time_ns", time_ns)
        patches.replace(time, "sleep", sleep_unless_shifted)
        stack.callback(patches.replace, time, "sleep", sleep)
        stack.callback(SHIFT.reset, SHIFT.set(shift))
        yield reads


def _sees_shift(reader: FrameType, packages: Collection[str], shift: timedelta) -> bool:
    """Return whether the clock is read for the current copy of the user's code.

    Libraries stay loaded, and would keep a time that they read on import, or a future expiry in a cache. They therefore
    see only the earlier time, unless the user's code has asked them for the time, as in `pendulum.now()`.
    """
    called = "now"
    for frame, _ in walk_stack(reader):
        module = str(frame.f_globals.get("__name__"))
        if (package := module.partition(".")[0]) in packages:
            # A UDF that is pickled by value has globals of its own.
            is_current = SHIFT.get() is not None or getattr(sys.modules.get(module), "__dict__", {}) is frame.f_globals
            return is_current and (shift < timedelta(0) or called in ("now", "today", "utcnow"))
        called = frame.f_code.co_name
        if package in _CLIENTS or called == "<module>":
            break
    return False


def _keep_mocks(loaded: Mapping[str, ModuleType]) -> None:
    """Give the new modules whatever a test has put in the place of a function, class or module."""
    for name in loaded.keys() & sys.modules.keys():
        old, new = vars(loaded[name]), vars(sys.modules[name])
        for key in old.keys() & new.keys():
            if (callable(new[key]) or isinstance(new[key], ModuleType)) and _origin(old[key]) != _origin(new[key]):
                new[key] = old[key]


def _origin(value: object) -> tuple[object, object]:
    return getattr(value, "__module__", None), getattr(value, "__qualname__", type(value).__qualname__)
