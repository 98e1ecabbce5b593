"""Calls a user's code with a time limit, and reports its failures with file and line.

Python cannot interrupt a call, so the code runs in its own thread, which is abandoned at the limit. That thread never
uses ratchet's connections itself: it asks the waiting caller, which serves it only until the call ends.
"""

from __future__ import annotations

import inspect
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import copy_context
from dataclasses import dataclass, field
from datetime import timedelta
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from time import monotonic
from types import NoneType
from typing import Any, TypeVar

from ratchet.spec.reference import import_user_module
from ratchet.values.own_code import Frame, frames_of, listed, package_of, place
from ratchet.values.withheld import postgres_said

T = TypeVar("T")
_LONGEST_MESSAGE = 600


class UserCodeError(Exception):
    """A call raised an exception, exceeded its time limit, or returned the wrong type. The message is one line."""

    def __init__(self, message: str, error: BaseException | None = None, *, in_caller: bool = False, stack: str = ""):
        super().__init__(message)
        self.error = error
        """The exception, if one was raised."""
        self.in_caller = in_caller
        """Whether the exception came from work that the caller did for the code, and not from the code itself."""
        self.stack = stack
        """The user's frames, as in a traceback."""


@dataclass(frozen=True)
class _Request:
    work: Callable[[], Any]
    reply: Future[Any] = field(default_factory=Future[Any])


@dataclass(frozen=True)
class _Outcome:
    value: Any = None
    error: BaseException | None = None


class UserCode:
    """The function or class that a `module:name` reference names. All calls run in one thread, until `close`."""

    def __init__(self, reference: str, timeout: timedelta, *, private: bool):
        self._reference, self._limit, self._private = reference, timeout.total_seconds(), private
        self._package = package_of(reference)
        self._jobs = SimpleQueue[Callable[[], None] | None]()
        self._inbox: SimpleQueue[_Request | _Outcome] | None = None
        self._lock = Lock()
        self._unanswered: set[_Request] = set()
        self._deadline = 0.0
        self._stuck: UserCodeError | None = None
        self._thread = Thread(target=self._run_jobs, name=reference, daemon=True)
        self._thread.start()

    @property
    def seconds_left(self) -> float:
        """The time until the current call reaches its limit."""
        return max(0.0, self._deadline - monotonic())

    def load(self) -> Any:
        """Import the function or class. Raises UserCodeError."""
        module, _, name = self._reference.partition(":")
        return self.call(
            f"the import of {self._reference}", lambda: getattr(import_user_module(module), name), returns=None
        )

    def call(
        self,
        label: str,
        function: Callable[..., Any],
        *arguments: object,
        returns: tuple[type, ...] | None = (NoneType,),
    ) -> Any:
        """Call a function, and check that its result has one of the types in `returns`.

        Raises:
            UserCodeError: The call failed. A failure of `in_caller` counts even if the function has caught it.
        """
        if self._stuck is not None:
            raise self._stuck
        inbox = self._inbox = SimpleQueue[_Request | _Outcome]()
        self._deadline = monotonic() + self._limit
        context = copy_context()
        try:
            self._jobs.put(lambda: context.run(_report, inbox, function, arguments))
            outcome = self._serve(label, inbox)
        except BaseException as error:
            if not isinstance(error, UserCodeError):
                # A signal has ended the wait but not the code, whose requests no later call may serve.
                self._stuck = UserCodeError(f"{label} was interrupted")
            raise
        finally:
            self._stop_serving()
        if outcome.error is not None:
            raise self._raised(label, outcome.error, frames_of(outcome.error), function)
        if returns is not None and not isinstance(outcome.value, returns):
            if inspect.iscoroutine(outcome.value):
                outcome.value.close()
            expected = " or ".join("None" if kind is NoneType else kind.__name__ for kind in returns)
            raise self.error(f"{label} returned {type(outcome.value).__name__} instead of {expected}", function)
        return outcome.value

    def in_caller(self, work: Callable[[], T]) -> T:
        """Have the thread that waits in `call` do some work, and return the result."""
        request = _Request(work)
        with self._lock:
            if self._inbox is None:
                raise _expired()
            self._unanswered.add(request)
            self._inbox.put(request)
        try:
            return request.reply.result()
        finally:
            with self._lock:
                self._unanswered.discard(request)

    def error(self, problem: str, function: object) -> UserCodeError:
        """Return an error that points to a function's definition."""
        return UserCodeError(f"{problem}{place(_definition(function), self._package)}")

    def close(self) -> None:
        """End the thread once it is idle."""
        self._jobs.put(None)

    def _run_jobs(self) -> None:
        while (job := self._jobs.get()) is not None:
            job()

    def _serve(self, label: str, inbox: SimpleQueue[_Request | _Outcome]) -> _Outcome:
        failure: UserCodeError | None = None
        while True:
            try:
                message = inbox.get(timeout=self.seconds_left)
            except Empty:
                self._stuck = failure or self._timed_out(label)
                raise self._stuck from None
            if isinstance(message, _Outcome):
                if failure is not None:
                    raise failure
                return message
            if failure is None:
                try:
                    if not self.seconds_left:
                        raise TimeoutError
                    message.reply.set_result(message.work())
                    continue
                except Exception as error:
                    failure = self._raised(label, error, self._stack(), None, in_caller=True)
                    failure = failure if self.seconds_left else self._timed_out(label)
                except BaseException:
                    message.reply.set_exception(_expired())
                    raise
            message.reply.set_exception(failure.error or TimeoutError(str(failure)))
            if not self.seconds_left:
                self._stuck = failure
                raise failure

    def _stop_serving(self) -> None:
        with self._lock:
            self._inbox = None
            # A signal may have arrived just after a request was taken from the inbox.
            for request in self._unanswered:
                if not request.reply.done():
                    request.reply.set_exception(_expired())

    def _stack(self) -> list[Frame]:
        frame = sys._current_frames().get(self._thread.ident or 0)  # pyright: ignore[reportPrivateUsage]
        frames = traceback.walk_stack(frame) if frame else ()
        return [(each.f_code.co_filename, line, each.f_code.co_name) for each, line in frames][::-1]

    def _timed_out(self, label: str) -> UserCodeError:
        frames = self._stack()
        message = f"{label} exceeded its time limit of {self._limit:g} s{place(frames, self._package)}"
        return UserCodeError(message, stack=listed(frames, self._package))

    def _raised(
        self, label: str, error: BaseException, frames: list[Frame], function: object, *, in_caller: bool = False
    ) -> UserCodeError:
        # SQLAlchemy's own message includes the statement's parameters.
        cause = getattr(error, "orig", None) or error
        text = postgres_said(cause, private=True) if self._private else f"{type(cause).__name__}: {cause}"
        text = " ".join("".join(each if each.isprintable() else " " for each in text[:_LONGEST_MESSAGE]).split())
        where = place(frames, self._package) or place(_definition(function), self._package)
        message = f"{label} raised {text.rstrip(':.')}{where}"
        return UserCodeError(message, error, in_caller=in_caller, stack=listed(frames, self._package))


def _report(
    inbox: SimpleQueue[_Request | _Outcome], function: Callable[..., Any], arguments: tuple[object, ...]
) -> None:
    try:
        inbox.put(_Outcome(function(*arguments)))
    except BaseException as error:
        inbox.put(_Outcome(error=error))


def _expired() -> RuntimeError:
    return RuntimeError("A batch can be used only during the call that received it.")


def _definition(function: Any) -> list[Frame]:
    """Return the first line of a function, or of a class's constructor."""
    code = getattr(inspect.unwrap(function.__init__ if inspect.isclass(function) else function), "__code__", None)
    return [(code.co_filename, code.co_firstlineno, code.co_name)] if code else []
