"""Runs Apache Iceberg's exactly-once sink in a standalone Kafka Connect worker that stays warm between runs."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import requests
from pyiceberg.catalog import load_catalog
from pyiceberg.table import Table

from benchmarks.backlog import Backlog, create_topic
from benchmarks.end_to_end.cpu import CpuMeter
from benchmarks.end_to_end.specs import OUTPUT_PREFIX
from benchmarks.harness import lakes
from ratchet.dev.stack import CHECKOUT, CORES, Stack, prerequisites
from ratchet.dev.stack.machine import LASTING
from ratchet.dev.stack.ports import HOST, Ports
from ratchet.dev.stack.server import Server

JARS = "iceberg-sink"
"""The configuration in ivy.xml."""
COMMIT_INTERVAL_MS = 1_000
_SCHEMA = pa.schema(
    {"id": pa.int64(), "account": pa.string(), "amount": pa.float64(), "score": pa.int32(), "kind": pa.string()}
)
_POLL_SECONDS = 0.25
_TIMEOUT_SECONDS = 1_800
_WORKER_SETTINGS = {
    "key.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    "value.converter": "org.apache.kafka.connect.json.JsonConverter",
    "value.converter.schemas.enable": "false",
    "plugin.discovery": "service_load",
    # An idle task sees the coordinator's request to commit only at this interval, which is a minute by default.
    "offset.flush.interval.ms": 200,
    # The first task learns of the second one with its next heartbeat.
    "consumer.heartbeat.interval.ms": 200,
    "consumer.max.poll.records": 5_000,
}


class KafkaConnect:
    """A context manager for the worker."""

    def __init__(self, stack: Stack, say: Callable[[str], None]):
        self._stack, self._folder = stack, stack.home / "kafka-connect"
        self._folder.mkdir(exist_ok=True)
        self._url = f"http://{HOST}:{Ports(self._folder / 'ports.json', say).get('kafka_connect')}"
        command = [prerequisites.java(), "-Xms2g", "-Xmx3g", *LASTING, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
        command += ["-cp", CHECKOUT / ".jars" / JARS / "*", "org.apache.kafka.connect.cli.ConnectStandalone"]
        command += [self._folder / "worker.properties"]
        self._server = Server("kafka-connect", list(map(str, command)), self._folder / "worker.log", self._is_ready)

    def __enter__(self) -> KafkaConnect:
        settings = _WORKER_SETTINGS | {
            "bootstrap.servers": self._stack.kafka["bootstrap.servers"],
            "listeners": self._url,
            "offset.storage.file.filename": self._folder / "offsets",
        }
        (self._folder / "worker.properties").write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
        self._server.log.unlink(missing_ok=True)
        self._server.start()
        try:
            self._wait(self._is_ready)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        if process := self._server.process:
            process.kill()
            process.wait()

    def run(self, backlog: Backlog, folder: Path) -> tuple[float, dict[str, float], dict[str, int]]:
        """Load the backlog into a new table of the folder's catalog.

        Returns:
            The seconds and CPU seconds from the start of the tasks to the last snapshot, and the number of snapshots.
        """
        name = f"{OUTPUT_PREFIX}{time.time_ns()}"
        table = _create_table(folder)
        create_topic(self._stack.kafka, name, 1)
        self._request("PUT", f"/connectors/{name}/config", _connector_settings(backlog.topic, name, folder))
        self._wait(lambda: self._tasks_are_running(name), interval=0.02)
        started = time.time()
        assert self._server.process
        with CpuMeter(self._stack.pids() | {self._server.name: self._server.process.pid}) as cpu:
            self._wait(lambda: self._tasks_are_running(name) and _count_rows(table) >= backlog.records)
        self._request("DELETE", f"/connectors/{name}")
        seconds = max(snapshot.timestamp_ms for snapshot in table.snapshots()) / 1000 - started
        return seconds, cpu.seconds, {"snapshots": len(table.snapshots())}

    def _is_ready(self) -> bool:
        try:
            return requests.get(f"{self._url}/health", timeout=30).ok
        except requests.ConnectionError:
            return False

    def _tasks_are_running(self, connector: str) -> bool:
        status = self._request("GET", f"/connectors/{connector}/status").json()
        for part in (status["connector"], *status["tasks"]):
            if part["state"] == "FAILED":
                raise RuntimeError(f"The Iceberg sink failed: {part['trace']}")
        return [task["state"] for task in status["tasks"]] == ["RUNNING"] * CORES

    def _request(self, method: str, path: str, body: dict[str, Any] | None = None) -> requests.Response:
        response = requests.request(method, self._url + path, json=body, timeout=120)
        if not response.ok:
            raise RuntimeError(f"Kafka Connect refused {method} {path}: {response.text}")
        return response

    def _wait(self, is_done: Callable[[], bool], interval: float = _POLL_SECONDS) -> None:
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while not is_done():
            if self._server.ended or time.monotonic() > deadline:
                raise RuntimeError(f"Kafka Connect exited or stalled. See {self._server.log}.")
            time.sleep(interval)


def _create_table(folder: Path) -> Table:
    catalog = load_catalog(lakes.CATALOG, **lakes.catalog_properties(folder))
    catalog.create_namespace(lakes.TABLE.partition(".")[0])
    # ratchet writes zstd. Without the property, Iceberg's Java writer would use the slower gzip.
    return catalog.create_table(lakes.TABLE, _SCHEMA, properties={"write.parquet.compression-codec": "zstd"})


def _count_rows(table: Table) -> int:
    snapshot = table.refresh().current_snapshot()
    return int(snapshot.summary["total-records"] or 0) if snapshot and snapshot.summary else 0


def _connector_settings(topic: str, control_topic: str, folder: Path) -> dict[str, Any]:
    return {
        "connector.class": "org.apache.iceberg.connect.IcebergSinkConnector",
        "tasks.max": CORES,
        "topics": topic,
        "iceberg.tables": lakes.TABLE,
        "iceberg.control.topic": control_topic,
        "iceberg.control.commit.interval-ms": COMMIT_INTERVAL_MS,
        # A task that is still starting misses the first request to commit, which then waits for this long.
        "iceberg.control.commit.timeout-ms": 5_000,
        "iceberg.catalog": lakes.CATALOG,
        "iceberg.catalog.type": "jdbc",
        "iceberg.catalog.uri": f"jdbc:sqlite:{folder}/catalog.db",
        "iceberg.catalog.warehouse": lakes.catalog_properties(folder)["warehouse"],
        "iceberg.catalog.jdbc.schema-version": "V1",
        # Hadoop's default local file system also writes a checksum file for each file.
        "iceberg.hadoop.fs.file.impl": "org.apache.hadoop.fs.RawLocalFileSystem",
    }
