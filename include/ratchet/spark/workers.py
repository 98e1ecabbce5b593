"""A Spark worker daemon that preloads libraries, so that its forks start quickly and share memory.

Enable it with `spark.python.daemon.module=ratchet.spark.workers`. Workers serve several sessions and must not run stale
code. If a loaded file has changed before a task, or the task brings another version of the project, the worker executes
a new interpreter, which keeps the process and its connection to Spark.
"""

from __future__ import annotations

import ctypes
import gc
import importlib
import os
import select
import signal
import socket
import sys
import sysconfig
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO

from pyspark import daemon

from ratchet import patches
from ratchet.spark.shipping.importer import IMPORTER
from ratchet.spark.version_check import RELOADS

LIBRARIES = (
    "pandas",
    "time_machine",
    "ratchet.api",
    "ratchet.spark.execution.frame_lane",
    "ratchet.spark.execution.worker_lane",
    "ratchet.source.fetch.reader",
)
"""The modules that nearly every task imports."""
_RELOADABLE = ("ratchet.", "jobs.", "pipelines.", "ratchet_jobs.", "ratchet_pipelines.")
"""Packages whose code may change while a server runs, wherever they are installed."""
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3
"""Parameters of glibc's `mallopt`."""

Main = Callable[[BinaryIO, BinaryIO], None]


def main(arguments: list[str]) -> None:
    """With `MODULE`, run the daemon for that worker module. With `MODULE FD NS`, resume a worker on socket `FD`.

    `NS` is the time of the restart. Files changed since then count as stale.
    """
    module, *replaced = arguments
    os.environ[RELOADS] = "1"
    started = int(replaced[1]) if replaced else _now() - _age()
    preload()
    worker = importlib.import_module(module)
    reloading = ReloadingMain(module, patches.original(worker, "main"), started, is_new=not replaced)
    patches.replace(worker, "main", reloading)
    if "worker_main" in vars(daemon):
        # Older versions of the daemon bind the function on import.
        patches.replace(daemon, "worker_main", reloading)
    # Objects that the collector never visits stay shared between the forks.
    gc.freeze()
    if replaced:
        _serve_tasks(socket.socket(fileno=int(replaced[0])))
    else:
        run_daemon()


def preload() -> None:
    """Do the start-up work that all forks share."""
    _keep_freed_memory()
    for library in LIBRARIES:
        importlib.import_module(library)


def run_daemon() -> None:
    """Fork workers for Spark until it closes the daemon's input."""
    _defer_hangups()
    daemon.manager()


def _keep_freed_memory() -> None:
    """Let malloc reuse one batch's buffers for the next. Fresh pages from the kernel cost a tenth of a task."""
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_MMAP_THRESHOLD, 32 * 2**20)
        mallopt(_M_TRIM_THRESHOLD, 96 * 2**20)


def _defer_hangups() -> None:
    """Keep SIGHUP pending in a new worker until it no longer ignores the signal.

    A daemon that stops, as when Spark restarts a slow one, ends its workers with SIGHUP. A fork inherits the daemon's
    SIG_IGN, so a worker that was still starting would miss the signal and stay for good.
    """
    serve = patches.original(daemon, "worker")

    def serve_until_hangup(sock: socket.socket, authenticated: bool) -> int:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGHUP})
        return serve(sock, authenticated)

    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
    patches.replace(daemon, "worker", serve_until_hangup)


class ReloadingMain:
    """Wraps a worker's main function, and restarts the interpreter first if its code is stale."""

    def __init__(self, module: str, worker_main: Main, started: int, *, is_new: bool):
        self._module, self._main, self._started = module, worker_main, started
        self._is_new, self._has_worked = is_new, False
        # A new interpreter would inherit whatever the previous code has changed of these.
        self._environment, self._directory = dict(os.environ), os.getcwd()

    def __call__(self, infile: BinaryIO, outfile: BinaryIO) -> None:
        """Run one task. A restart happens before any of the task's input is read."""
        if not self._is_new:
            # Code may change while a worker is idle, so wait for the task. A new worker gets one at once.
            select.select([infile], [], [])
        self._is_new = False
        if changed_since(self._started) or (IMPORTER.is_used and IMPORTER.conflicts_with(_peek(infile))):
            connection = infile.fileno()
            os.set_inheritable(connection, True)
            command = ["-m", "ratchet.spark.workers", self._module, str(connection), str(_now())]
            os.chdir(self._directory)
            os.execve(sys.executable, [sys.executable, *command], self._environment)
        self._main(infile, outfile)
        IMPORTER.deactivate()
        if not self._has_worked:
            self._has_worked = True
            # Spark collects garbage after every task, and scanning the imported modules cost over a tenth of a task.
            gc.collect()
            gc.freeze()


def _peek(infile: BinaryIO) -> bytes:
    """Return the start of the waiting task without consuming it. Spark writes the header and the function together."""
    is_blocking = os.get_blocking(infile.fileno())
    with socket.socket(fileno=os.dup(infile.fileno())) as connection:
        # If a transform has set a default timeout, creating the socket has changed the mode.
        connection.setblocking(is_blocking)
        return connection.recv(2**17, socket.MSG_PEEK)


def changed_since(timestamp: int) -> bool:
    """Whether a loaded module's file was changed or removed since `timestamp`, in file system nanoseconds."""
    for name, module in list(sys.modules.items()):
        file = getattr(module, "__file__", None)
        if not file or (file.startswith(_INSTALLED) and not f"{name}.".startswith(_RELOADABLE)):
            continue
        try:
            # Use ctime, because a replacement file may keep an older mtime.
            if os.stat(file).st_ctime_ns >= timestamp:
                return True
        except OSError:
            if Path(file).parent.is_dir():
                return True
    return False


def _now() -> int:
    """Return the file system's current time, which may lag the system clock by a tick."""
    with tempfile.TemporaryFile() as file:
        return os.fstat(file.fileno()).st_ctime_ns


def _age() -> int:
    """Return this process's age in nanoseconds, rounded up to a kernel tick."""
    ticks = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19])
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) - (ticks - 1) * 10**9 // os.sysconf("SC_CLK_TCK")


def _installed() -> tuple[str, ...]:
    return tuple({f"{sysconfig.get_path(name)}{os.sep}" for name in ("stdlib", "platstdlib", "purelib", "platlib")})


_INSTALLED = _installed()


def _serve_tasks(connection: socket.socket) -> None:
    """Serve tasks as a worker that the daemon has forked does, until Spark closes the connection."""
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    reuse: Any = os.environ.get("SPARK_REUSE_WORKER")
    while True:
        code = daemon.worker(connection, True)
        if code or not reuse:
            while connection.recv(1024):
                pass
            return
        gc.collect()


if __name__ == "__main__":
    main(sys.argv[1:])
