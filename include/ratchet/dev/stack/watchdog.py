"""A timeout that does not count the time that processes spend waiting for a busy machine."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil

SAMPLE_SECONDS = 0.25
CPU_FACTOR = 3
"""The allowed CPU time as a multiple of the allowed idle time. It ends the wait for an endless loop."""


class Watchdog:
    """Tells hung processes from slow ones.

    They are hung after `seconds` in which no thread ran or waited for a core, or once they have used up their CPU time.
    Log output does not count as progress, because a server that retries forever also writes it.
    """

    def __init__(self, processes: Callable[[], list[psutil.Process]], seconds: float) -> None:
        self._processes, self._seconds = processes, seconds
        self._sampled_at = time.monotonic()
        self._idle = self._cpu = 0.0
        self._cpu_by_process: dict[psutil.Process, float] = {}

    def check(self) -> str | None:
        """Take a sample, and return the symptom if the processes are hung."""
        now = time.monotonic()
        if now - self._sampled_at >= SAMPLE_SECONDS:
            if not self._sample():
                self._idle += now - self._sampled_at
            self._sampled_at = now
        if self._idle > self._seconds:
            return f"{self._seconds:g} s without activity"
        if self._cpu > CPU_FACTOR * self._seconds:
            return f"{CPU_FACTOR * self._seconds:g} s of CPU time"
        return None

    def _sample(self) -> bool:
        """Add up the CPU time since the last sample, and return whether any thread is working."""
        working = False
        for process in self._processes():
            with suppress(psutil.Error, OSError):
                total = sum(process.cpu_times()[:2])
                used = total - self._cpu_by_process.get(process, total)
                self._cpu_by_process[process] = total
                self._cpu += used
                # R is running or waiting for a core. D is waiting for the disk, which can also hang.
                working = working or _has_thread_in(process, (b"R", b"D") if used else (b"R",))
        return working


def _has_thread_in(process: psutil.Process, states: tuple[bytes, ...]) -> bool:
    # psutil reports only the main thread's state, and a JVM's main thread always sleeps.
    threads = Path(f"/proc/{process.pid}/task").iterdir()
    return any((thread / "stat").read_bytes().rpartition(b") ")[2][:1] in states for thread in threads)
