"""The Python worker daemon of a session with uploaded code. It preloads libraries and exits when it is unused.

Spark keeps a session's daemon after the session has ended (SPARK-54055), and restarts one that has exited.
"""

from __future__ import annotations

import gc
import importlib
import os
import signal
import sys
import time

import psutil

from ratchet.spark import workers
from ratchet.spark.upload.launcher import IDLE_SECONDS


def main(module: str = "pyspark.worker") -> None:
    workers.preload()
    # Each session has its own workers, and each would spend most of a second loading numba.
    for name in ("ratchet.source.fetch.scanner", "ratchet.sinks.xxh64", module):
        importlib.import_module(name)
    gc.freeze()
    _exit_when_idle(float(os.environ[IDLE_SECONDS]))
    workers.run_daemon()


def _exit_when_idle(seconds: float) -> None:
    """Use a timer signal, which forks do not inherit. A thread could hold a lock during a fork."""
    last_used = time.monotonic()

    def mark_used() -> None:
        nonlocal last_used
        last_used = time.monotonic()

    def check(*_: object) -> None:
        if psutil.Process().children():
            mark_used()
        # An executor deletes the working directory when it evicts the session.
        elif time.monotonic() - last_used > seconds or os.stat(".").st_nlink == 0:
            signal.raise_signal(signal.SIGTERM)

    os.register_at_fork(before=mark_used, after_in_child=lambda: signal.signal(signal.SIGALRM, signal.SIG_DFL))
    signal.signal(signal.SIGALRM, check)
    signal.setitimer(signal.ITIMER_REAL, 15, 15)


if __name__ == "__main__":
    main(*sys.argv[1:])
