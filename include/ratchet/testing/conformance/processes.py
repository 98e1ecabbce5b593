"""Runs a call in a forked process, and suspends it before a chosen line of the user's code."""

from __future__ import annotations

import gc
import multiprocessing
import threading
import warnings
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from multiprocessing.connection import Connection
from types import FrameType
from typing import Any

from ratchet.errors import DestinationUnreachable
from ratchet.values.own_code import own_frames, shortened

HANG_SECONDS = 60
Action = Callable[[], object]


class Tracing:
    """Says when the user's lines count, and whose they are. Only a child process installs a tracer."""

    package: str | None = None


class Child:
    """A process that runs an action. With a `line`, the constructor waits until it is suspended there or has ended."""

    def __init__(self, action: Action, line: int | None = None):
        self._pipe, theirs = multiprocessing.Pipe()
        self._process = multiprocessing.get_context("fork").Process(
            target=_run, args=(action, line, theirs), daemon=True
        )
        with warnings.catch_warnings(), _gc_disabled():
            # The child uses none of the parent's threads.
            warnings.filterwarnings("ignore", ".*multi-threaded.*", DeprecationWarning)
            self._process.start()
        theirs.close()
        self.place = ""
        """The file and line at which it is suspended."""
        self.result: Any = None
        if line is not None:
            try:
                self.wait("in a call")
            except BaseException:
                self.close()
                raise

    def has_news(self, seconds: float) -> bool:
        """Wait for a while, and return whether `wait` would return at once."""
        return self._pipe.poll(seconds)

    def wait(self, scenario: str) -> None:
        """Wait until the process is suspended or has ended. Raises AssertionError if it fails or hangs."""
        if not self._pipe.poll(HANG_SECONDS):
            raise AssertionError(f"{scenario}: a call has not returned after {HANG_SECONDS} s")
        try:
            kind, value = self._pipe.recv()
        except EOFError:
            kind, value = "failed", "the process ended unexpectedly"
        if kind == "failed":
            raise AssertionError(f"{scenario}: {value}")
        self.place, self.result = (value, None) if kind == "suspended" else (self.place, value)

    def resume(self) -> None:
        """Continue a suspended process."""
        self._pipe.send(None)

    def kill(self) -> None:
        """End the process without running any of its cleanup code."""
        self._process.kill()
        self._process.join()

    def close(self) -> None:
        self.kill()
        self._pipe.close()


def interrupted(suspended: Child, action: Action, patience: float, scenario: str) -> None:
    """Run an action until it ends or seems to wait for the suspended process's lock, and then let both finish."""
    with closing(Child(action)) as rival:
        rival.has_news(patience)
        suspended.resume()
        suspended.wait(scenario)
        rival.wait(scenario)


@contextmanager
def _gc_disabled() -> Iterator[None]:
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


def _run(action: Action, line: int | None, pipe: Connection) -> None:
    # Never collect the parent's objects: the finalizer of a native client crashes if its threads do not exist.
    gc.freeze()
    gc.enable()
    lines = 0

    def trace(frame: FrameType, event: str, _: object) -> Any:
        nonlocal lines
        file, package = frame.f_code.co_filename, Tracing.package
        if package is None or not own_frames([(file, 0, "")], package):
            return None
        lines += event == "line"
        if event == "line" and lines == line:
            pipe.send(("suspended", f"{shortened(file, package)}, line {frame.f_lineno}"))
            pipe.recv()
        return trace

    if line is not None:
        threading.settrace(trace)
    try:
        pipe.send(("ended", action()))
    except DestinationUnreachable:
        # A lock conflict is a valid answer to a concurrent call, which ratchet retries.
        pipe.send(("ended", None))
    except Exception as error:
        pipe.send(("failed", str(error)))
