"""Spark restarts a daemon that answers too slowly, and no worker of the old one may stay behind."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest

from tests.until import until

SLOW_TO_FORK = """
import os, time
from ratchet.spark.workers import main
os.register_at_fork(after_in_child=lambda: time.sleep(1))
main(["pyspark.worker"])
"""


@pytest.mark.all
@pytest.mark.parametrize("has_started", [False, True])
def test_a_worker_ends_with_its_daemon(has_started):
    command, env = [sys.executable, "-c", SLOW_TO_FORK], {**os.environ, "PYTHON_WORKER_FACTORY_SECRET": "test"}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env) as daemon:
        port = int.from_bytes(daemon.stdout.read(4))
        with socket.create_connection(("127.0.0.1", port)) as connection:
            until("a worker is forked", psutil.Process(daemon.pid).children, 10)
            (worker,) = psutil.Process(daemon.pid).children()
            if has_started:
                assert int.from_bytes(connection.recv(4)) == worker.pid
            daemon.terminate()
            daemon.wait(10)
            until("the worker has ended", lambda: not _is_alive(worker), 5)


def _is_alive(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False
