"""Long tasks log their current activity at intervals."""

import re
import threading
import time

import pytest
from structlog.testing import capture_logs

from ratchet.airflow.attend import attend
from ratchet.airflow.connect import ConnectJob
from ratchet.airflow.reporting import progress
from ratchet.airflow.reporting.progress import log_progress, set_detail
from ratchet.logs import progress_step
from tests.until import until

from .rig import SINK, numbered, spec_of


def slow(df):
    def pause(batches):
        # Spark Connect reports progress every two seconds.
        time.sleep(5)
        yield from batches

    return {SINK: df.mapInArrow(pause, df.schema)}


@pytest.mark.all
def test_slow_job_logs_its_spark_tasks(rig, spark_connect, monkeypatch):
    monkeypatch.setattr(progress, "INTERVAL_SECONDS", 0.1)
    topic = rig.topic()
    rig.send(topic, *numbered(range(10)))
    spec = spec_of(topic, slow, value="a int")
    (work,) = rig.begin(spec)
    job = ConnectJob(spark_connect.spark, spec, work, rig.ledger, rig.servers)
    with capture_logs() as logs, log_progress("processing"):
        attend(job, rig.ledger, rig.claim, spec.lease_seconds)
    pattern = r"Still processing \(.* elapsed\): 0 of 1 Spark task finished, 1 running\. Current step: transforming.*"
    assert any(re.fullmatch(pattern, entry["event"]) for entry in logs), logs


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
            with progress_step("merging"), progress_step("updating totals"):
                expect(r"Still committing transaction 7 \(.*\): 3 of 4 sinks\. Current step: updating totals\.")
            expect(r"Still committing transaction 7 \(0:00:\d\d elapsed\): 3 of 4 sinks\.")
        expect(r"Still running \(0:00:\d\d elapsed\)\.")


def test_quick_failure_logs_nothing_and_leaves_no_thread():
    before = set(threading.enumerate())
    with capture_logs() as logs, pytest.raises(KeyError), log_progress("running"):
        raise KeyError
    assert logs == [] and set(threading.enumerate()) <= before
