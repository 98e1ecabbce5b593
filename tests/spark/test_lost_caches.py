"""A killed job's records leave the cache of a Connect server, and lost blocks are not blamed on the transform."""

import pickle
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
import requests
from pyspark.errors.exceptions.connect import SparkException
from pyspark.sql import functions as F
from structlog.testing import capture_logs

from ratchet.airflow.connect import ConnectJob
from ratchet.airflow.maintenance import Pass
from ratchet.dev.stack import Stack
from ratchet.dev.stack.ports import HOST
from ratchet.errors import EngineLost
from ratchet.ledger.transactions import read_line
from ratchet.ledger.work import Run
from ratchet.operate.deletion.remaining_copies import outside_sinks
from ratchet.protocol.claims import settle
from ratchet.spark import cache_markers
from ratchet.spark.engine import release_lost_caches
from ratchet.spark.failure import is_of_the_engine
from tests.until import until

from .rig import SINK, numbered, spec_of

KILLED_JOB = """
import os, pickle, signal, sys
from ratchet.spark import cache_markers
from ratchet.spark.engine import session_for
from ratchet.spark.execution import frame_lane
from ratchet.spark.slice import run_slice

url, spec, work, servers = pickle.load(sys.stdin.buffer)
frame_lane.write = lambda _: os.kill(os.getpid(), signal.SIGKILL)
with session_for(spec, url) as spark:
    run_slice(spark, spec, work, work.ledger_url, servers)
"""


@pytest.fixture(scope="module")
def spark_connect(scratch):
    """A server with its UI, which `cached` asks for the RDDs that have blocks."""
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]

    def alter(server):
        at = server.command.index("spark.ui.enabled=false")
        server.command[at : at + 1] = ["spark.ui.enabled=true", "--conf", f"spark.ui.port={port}"]
        assert server.env["SPARK_LOCAL_IP"] == HOST

    def cached():
        api = f"http://{HOST}:{port}/api/v1/applications"
        (application,) = requests.get(api, timeout=30).json()
        return {rdd["id"] for rdd in requests.get(f"{api}/{application['id']}/storage/rdd", timeout=30).json()}

    with Stack(scratch / "connect-ui", {"connect"}, alter=alter) as stack:
        stack.cached = cached
        yield stack


@pytest.mark.all
@pytest.mark.parametrize(("released_by", "reader"), [("retry", {}), ("maintenance", {"reader": "spark"})])
def test_a_killed_jobs_cache_is_released(rig, spark_connect, monkeypatch, released_by, reader):
    topic, url, cached = rig.topic(), spark_connect.spark, spark_connect.cached
    rig.send(topic, *numbered([1, 2]))
    spec = spec_of(topic, **reader)
    (work,) = rig.begin(spec)
    assert rig.spark.range(5).persist().count() == 5
    others = until("another session has a cache", cached)
    job = subprocess.run([sys.executable, "-c", KILLED_JOB], input=pickle.dumps((url, spec, work, rig.servers)))
    assert job.returncode == -signal.SIGKILL
    until("the job has left a cache", lambda: cached() > others)
    assert release_lost_caches(url, rig.ledger, spec.name) == 0, "the attempt may still be running"
    with rig.ledger.begin() as conn:
        copies = list(outside_sinks(conn, spec, read_line(conn, spec.name)))
    assert any("cache of the Spark server" in copy.location for copy in copies)
    if released_by == "retry":
        ConnectJob(url, spec, retry := rig.retry(spec), rig.ledger, rig.servers).run()
        assert sorted(row["a"] for row in rig.written(retry, SINK)) == [1, 2]
    else:
        settle(rig.ledger, spec, Run("dag", "run"), succeeded=False)
        monkeypatch.setattr(
            "ratchet.airflow.connections.spark_target", lambda _: SimpleNamespace(connect=True, url=url)
        )
        maintenance = Pass({"ti": None})
        maintenance._release_caches(rig.ledger, [spec])
        assert not maintenance.failed
    until("only the other session's cache remains", lambda: cached() == others)
    rig.spark.sql("CLEAR CACHE")
    until("the erasure's advice empties the cache", lambda: not cached())


def stalling(df):
    return {SINK: df.withColumn("a", F.udf(lambda a: time.sleep(300) or a, "int")("a"))}


@pytest.mark.all
def test_an_interrupted_job_releases_its_cache(rig, spark_connect):
    topic = rig.topic()
    rig.send(topic, *numbered([1, 2]))
    spec = spec_of(topic, stalling)
    (work,) = rig.begin(spec)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(rig.run, spec, work)
        until("the records are cached", spark_connect.cached)
        until("the job has ended", lambda: (rig.spark.interruptAll(), running.done())[1])
    with pytest.raises(EngineLost, match="OPERATION_CANCELED"):
        running.result()
    until("the cache is empty", lambda: not spark_connect.cached())


@pytest.mark.all
def test_a_job_runs_without_a_marker(rig, spark_connect, monkeypatch):
    # The server refuses a view with this name.
    monkeypatch.setattr(cache_markers, "_prefix", lambda *_: "some.database.")
    topic = rig.topic()
    rig.send(topic, *numbered([1, 2]))
    spec = spec_of(topic)
    (work,) = rig.begin(spec)
    with capture_logs() as logs:
        ConnectJob(spark_connect.spark, spec, work, rig.ledger, rig.servers).run()
    assert sorted(row["a"] for row in rig.written(work, SINK)) == [1, 2]
    assert any("will stay in Spark's cache" in line["event"] for line in logs)


@pytest.mark.slow
def test_markers_are_found_with_another_default_catalog(rig, request):
    spark, token = rig.spark, SimpleNamespace(pipeline="lost", nonce=1)
    spark.conf.set("spark.sql.catalog.other", "org.apache.spark.sql.execution.datasources.v2.jdbc.JDBCTableCatalog")
    spark.conf.set("spark.sql.catalog.other.url", "jdbc:derby:memory:other;create=true")
    spark.conf.set("spark.sql.defaultCatalog", "other")
    request.addfinalizer(lambda: spark.conf.unset("spark.sql.defaultCatalog"))
    with cache_markers.marked(spark.range(2), rig.ledger.url, token) as rows:
        assert rows.count() == 2
        assert cache_markers.release_lost(spark, rig.ledger, "lost") == 1


@pytest.mark.parametrize(
    ("condition", "message", "is_retried"),
    [
        ("CHECKPOINT_RDD_BLOCK_ID_NOT_FOUND", "Checkpoint block rdd_5_0 not found!", True),
        ("_LEGACY_ERROR_TEMP_2097", "Could not execute broadcast in 300 secs.", True),
        ("STAGE_MATERIALIZATION_MULTIPLE_FAILURES", "1. SparkException: ExecutorLostFailure", True),
        ("STAGE_MATERIALIZATION_MULTIPLE_FAILURES", "1. SparkException: [CHECKPOINT_RDD_BLOCK_ID_NOT_FOUND]", True),
        ("STAGE_MATERIALIZATION_MULTIPLE_FAILURES", "1. SparkArithmeticException: [DIVIDE_BY_ZERO]", False),
    ],
)
def test_lost_blocks_are_retried(condition, message, is_retried):
    assert is_of_the_engine(SparkException(f"[{condition}] {message}", errorClass=condition)) == is_retried
