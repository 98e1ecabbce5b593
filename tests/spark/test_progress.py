"""Long tasks log their current activity at intervals."""

import re
import threading

import pytest
from structlog.testing import capture_logs

from ratchet.airflow import progress
from ratchet.airflow.progress import log_progress, set_detail
from tests.until import until


def test_innermost_activity_is_logged_repeatedly(monkeypatch):
    monkeypatch.setattr(progress, "INTERVAL_SECONDS", 0.01)

    def expect(pattern):
        # The next line may have been composed before the change.
        start = len(logs) + 1
        until("two more lines are logged", lambda: len(logs) >= start + 2, 10)
        assert all(re.fullmatch(pattern, entry["event"]) for entry in logs[start:]), logs[start:]

    with capture_logs() as logs, log_progress("running"):
        with log_progress("committing transaction 7"):
            set_detail("3 of 4 sinks")
            expect(r"Still committing transaction 7 \(0:00:\d\d elapsed\): 3 of 4 sinks\.")
        expect(r"Still running \(0:00:\d\d elapsed\)\.")


def test_quick_failure_logs_nothing_and_leaves_no_thread():
    before = set(threading.enumerate())
    with capture_logs() as logs, pytest.raises(KeyError), log_progress("running"):
        raise KeyError
    assert logs == [] and set(threading.enumerate()) <= before
