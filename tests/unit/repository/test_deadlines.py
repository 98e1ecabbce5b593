"""Deadlines and test timeouts are doubled when several processes run tests."""

import os
import subprocess
import sys

import pytest

from ratchet.dev.stack import CHECKOUT

PROBE = """
import signal

import pytest

from tests.until import until

@pytest.mark.timeout(1000)
def test_limits():
    assert {factor}000 - 500 < signal.getitimer(signal.ITIMER_REAL)[0] <= {factor}000
    with pytest.raises(AssertionError, match="not within {factor} s"):
        until("never", lambda: False, 1)
"""


@pytest.mark.all
@pytest.mark.parametrize(("processes", "factor"), [(0, 1), (1, 1), (3, 2)])
def test_parallel_runs_get_longer_deadlines(tmp_path, processes, factor):
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    (tmp_path / "test_probe.py").write_text(PROBE.format(factor=factor))
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    command = [sys.executable, "-m", "pytest", "-p", "tests.sidebyside", "-n", str(processes), str(tmp_path)]
    result = subprocess.run(command, cwd=CHECKOUT, env=env, capture_output=True, text=True)
    assert "1 passed" in result.stdout, result.stdout + result.stderr
