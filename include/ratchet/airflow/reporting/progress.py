"""Periodic log lines that show what a long task is doing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from datetime import timedelta
from threading import Event, Thread
from time import monotonic
from typing import TYPE_CHECKING

from ratchet.ledger.work import counted
from ratchet.logs import get_logger, open_steps

if TYPE_CHECKING:
    from pyspark.sql.connect.shell.progress import StageInfo

INTERVAL_SECONDS = 30.0


@dataclass(eq=False)
class _Activity:
    description: str
    detail: str | None = None
    steps: list[str] = field(default_factory=list)
    started: float = field(default_factory=monotonic)

    def __str__(self) -> str:
        elapsed, detail = timedelta(seconds=round(monotonic() - self.started)), self.detail
        line = f"Still {self.description} ({elapsed} elapsed)" + (f": {detail}." if detail else ".")
        # Another thread may empty the list at any time.
        innermost = self.steps[-1:]
        return f"{line} Current step: {innermost[0]}." if innermost else line


_activities: ContextVar[list[_Activity] | None] = ContextVar("activities", default=None)
"""The open `log_progress` blocks, outermost first. Threads share the list."""
_current: ContextVar[_Activity | None] = ContextVar("activity", default=None)
"""The innermost block of this thread."""


@contextmanager
def log_progress(description: str) -> Iterator[None]:
    """Log "Still <description>" at intervals while the block runs. If blocks are nested, only the innermost logs."""
    activity = _Activity(description)
    with ExitStack() as cleanup:
        cleanup.callback(_current.reset, _current.set(activity))
        cleanup.callback(open_steps.reset, open_steps.set(activity.steps))
        if stack := _activities.get():
            stack.append(activity)
            cleanup.callback(stack.remove, activity)
        else:
            stack, finished = [activity], Event()
            # A thread, because the task may be blocked in a single call to a server.
            thread = Thread(target=copy_context().run, args=(_log_until, finished, stack), daemon=True, name="progress")
            thread.start()
            cleanup.callback(thread.join)
            cleanup.callback(finished.set)
            cleanup.callback(_activities.reset, _activities.set(stack))
        yield


def set_detail(detail: str | None) -> None:
    """Set the text that follows the description of the innermost `log_progress` block, if there is one."""
    if activity := _current.get():
        activity.detail = detail


def report_spark_tasks(
    stages: Iterable[StageInfo] | None, inflight_tasks: int, operation_id: str | None, done: bool
) -> None:
    """Show the current Spark job's task counts. This is a progress handler for Spark Connect."""
    stages = list(stages or ())
    finished, total = sum(stage.num_completed_tasks for stage in stages), sum(stage.num_tasks for stage in stages)
    set_detail(None if done else f"{finished:,} of {counted(total, 'Spark task')} finished, {inflight_tasks:,} running")


def _log_until(finished: Event, stack: list[_Activity]) -> None:
    while not finished.wait(INTERVAL_SECONDS):
        get_logger().info(str(stack[-1]))
