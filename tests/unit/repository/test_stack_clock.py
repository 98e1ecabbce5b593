"""The embedded servers are found and stopped after the system clock has been set."""

import json
import os
import signal
import subprocess

import psutil
import pytest

from ratchet.dev.stack import Stack, down, running
from ratchet.dev.stack.start_time import StartTime
from ratchet.dev.stack.supervisor import Supervisor
from tests.unit.test_stack import alive, server
from tests.until import until

pytestmark = pytest.mark.slow

SHIFTS = [-3600, 6]


@pytest.fixture
def set_clock(monkeypatch):
    """Setting the clock moves the boot time in /proc/stat, from which psutil computes start times."""
    boot_time = psutil._pslinux.boot_time
    return lambda seconds: monkeypatch.setattr(psutil._pslinux, "boot_time", lambda: boot_time() + seconds)


@pytest.fixture
def session():
    with subprocess.Popen(["sleep", "60"], start_new_session=True) as process:
        yield process
        process.kill()


@pytest.mark.parametrize("shift", SHIFTS)
def test_running_stack_is_found(tmp_path, set_clock, shift):
    with Stack(tmp_path, set()):
        # Only the pid file may identify it.
        (tmp_path / "lock").unlink()
        set_clock(shift)
        assert running(tmp_path).pid == os.getpid()


@pytest.mark.parametrize("shift", SHIFTS)
def test_stop_ends_the_workers(tmp_path, set_clock, shift):
    supervisor = Supervisor(tmp_path / "processes.json", print)
    try:
        supervisor.start([server(tmp_path, f"sleep 60 & echo $! > {tmp_path}/child; echo up; wait")])
        pid = int((tmp_path / "child").read_text())
        set_clock(shift)
    finally:
        supervisor.stop()
    assert not psutil.pid_exists(pid) or not alive(psutil.Process(pid))


@pytest.mark.parametrize("shift", SHIFTS)
def test_leftovers_are_ended(tmp_path, session, set_clock, shift):
    started = StartTime.of(session.pid)
    (tmp_path / "processes.json").write_text(json.dumps([["script", session.pid, *started]]))
    set_clock(shift)
    Supervisor(tmp_path / "processes.json", print).end_leftovers()
    until("the process has ended", lambda: not psutil.pid_exists(session.pid), 5)


@pytest.mark.parametrize("other", [{"boot": "an earlier boot"}, {"ticks": 1}])
def test_reused_process_id_is_left_alone(tmp_path, session, other):
    started = StartTime.of(session.pid)._replace(**other)
    (tmp_path / "processes.json").write_text(json.dumps([["script", session.pid, *started]]))
    (tmp_path / "supervisor.pid").write_text(json.dumps([session.pid, *started]))
    Supervisor(tmp_path / "processes.json", print).end_leftovers()
    assert down(tmp_path) == "the servers are not running"
    session.send_signal(signal.SIGUSR1)
    assert session.wait() == -signal.SIGUSR1
