"""Ends the Python daemon of a preview's session, which Spark's standard server would keep for good (SPARK-54055)."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import cache

_WATCHER = """
import sys, time, psutil
daemon = psutil.Process(int(sys.argv[1]))
sys.stdin.read()
time.sleep(5)
if daemon.is_running() and not daemon.children():
    daemon.terminate()
"""


@cache
def end_daemon_with_last_worker() -> subprocess.Popen[bytes] | None:
    """Start a process that waits for this worker to exit, if the daemon serves only this session.

    Spark ends idle workers after a minute or two, and restarts the daemon if the session is used again. The cache keeps
    the watcher's input open.
    """
    is_isolated = os.environ.get("SPARK_JOB_ARTIFACT_UUID", "default") != "default"
    if not is_isolated or os.getpgrp() != os.getppid() or "daemon" not in sys.argv[0]:
        return None
    return subprocess.Popen([sys.executable, "-c", _WATCHER, str(os.getppid())], stdin=subprocess.PIPE)
