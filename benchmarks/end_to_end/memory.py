"""Measures the peak resident memory of Spark's Python workers, with the counter that Linux keeps per process."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path

import psutil

from ratchet.dev.stack import Stack


def reset_peaks(stack: Stack) -> None:
    """Set each worker's peak to its current size."""
    for folder in _workers(stack):
        with suppress(FileNotFoundError, ProcessLookupError):
            (folder / "clear_refs").write_text("5")


def read_peak(stack: Stack) -> int | None:
    """Return the highest peak of a live worker in MiB, or None if there is no worker."""
    peaks: list[str] = []
    for folder in _workers(stack):
        with suppress(FileNotFoundError, ProcessLookupError):
            peaks += re.findall(r"VmHWM:\s*(\d+) kB", (folder / "status").read_text())
    return max((int(peak) // 1024 for peak in peaks), default=None)


def _workers(stack: Stack) -> list[Path]:
    return [Path(f"/proc/{each.pid}") for each in psutil.Process(stack.pids()["connect"]).children(recursive=True)]
