"""Measures the CPU time of a small commit over 50 tables, with routes and with one pipeline per table.

The times cover all servers and tasks, less what they use when idle. The routes then load a backlog, to find the peak
memory of a Spark worker. The figures are saved in .state/bench-mirror/result.json.
"""

from __future__ import annotations

import argparse
import json
import shutil
import signal
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from uuid import uuid4

import psutil
import psycopg
from confluent_kafka import Producer
from psycopg import sql

from benchmarks.end_to_end.cpu import MACHINE, OTHER, CpuMeter
from benchmarks.latency import Runs
from benchmarks.mirror.pipelines.tables import ROUTED, SEPARATE, TABLES
from ratchet import Pipeline
from ratchet.dev.stack import CHECKOUT, Stack
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import Run, SliceWork
from ratchet.operate.migrate import migrate
from ratchet.protocol.begin import begin
from ratchet.protocol.begin_result import Begun
from ratchet.protocol.claims import settle
from ratchet.protocol.commit import commit
from ratchet.protocol.process import process_slice
from ratchet.protocol.votes import take_try
from ratchet.source.kafka import Kafka
from ratchet.spark.engine import session_for
from ratchet.spark.servers import Servers
from ratchet.spark.slice import run_slice

HOME = CHECKOUT / ".state" / "bench-mirror"
RECORDS = 100
"""Per table and small commit."""
TARGET_RATIO, TARGET_MIB = 0.1, 600
_IDLE_SECONDS, _TIMEOUT_SECONDS = 4, 600
_ENV = {
    "RATCHET_PIPELINES": "benchmarks.mirror.pipelines",
    "AIRFLOW__CORE__EXECUTOR": "LocalExecutor",
    "AIRFLOW__DAG_PROCESSOR__MIN_FILE_PROCESS_INTERVAL": "3600",
}


class Workload:
    """Changes every table, and runs pipelines one at a time."""

    def __init__(self, stack: Stack, specs: Sequence[Pipeline], with_airflow: bool):
        self._stack, self._version, self._rows = stack, 0, 0
        self._dags = {spec.name: Runs(spec.name, stack) for spec in specs if with_airflow}
        migrate(stack.ledger_url, specs)
        with Kafka(stack.kafka) as kafka:
            topics = {table: {"num_partitions": 1, "replication_factor": 1} for table in TABLES}
            kafka.admin.create_topics(topics, wait_for_metadata=True)  # pyright: ignore[reportCallIssue]: outdated stubs
        for dag in self._dags.values():
            dag.appear()
        if with_airflow:
            with psycopg.connect(stack.database_url("airflow")) as conn:
                conn.execute("update dag set is_paused = true where dag_id = 'maintenance'")

    def produce(self, rows: int) -> None:
        self._version, self._rows = self._version + 1, rows
        producer = Producer({"bootstrap.servers": self._stack.kafka["bootstrap.servers"]})
        for table in TABLES:
            for key in range(rows):
                row = f'{{"id": {key}, "{table}_name": "customer {key}", "amount": {key * self._version}}}'
                producer.produce(table, f'{{"op": "u", "before": null, "after": {row}}}', f'{{"id": {key}}}')
            producer.flush()

    def load(self, specs: Sequence[Pipeline]) -> float:
        """Run each pipeline once, check its tables, and return the CPU seconds above idle."""
        idle, idle_seconds = self._timed(partial(time.sleep, _IDLE_SECONDS))
        run = self._run_dag if self._dags else self._run_here
        used, elapsed = self._timed(lambda: [run(spec) for spec in specs])
        expected = [(key, key * self._version) for key in range(self._rows)]
        with psycopg.connect(self._stack.ledger_url) as conn:
            for sink in (sink for spec in specs for sink in spec.sinks):
                query = sql.SQL("select id, amount from {} order by id").format(sql.Identifier(*sink.table))
                if conn.execute(query).fetchall() != expected:
                    raise SystemExit(f"Table {sink.name} differs from its topic.")
        return used - idle * elapsed / idle_seconds

    def _timed(self, work: Callable[[], object]) -> tuple[float, float]:
        with CpuMeter(self._stack.pids()) as cpu:
            started, own = time.monotonic(), time.process_time()
            work()
            elapsed, own = time.monotonic() - started, time.process_time() - own
        servers = sum(seconds for name, seconds in cpu.seconds.items() if name not in (MACHINE, OTHER))
        return servers + (0 if self._dags else own), elapsed

    def _run_dag(self, spec: Pipeline) -> None:
        self._dags[spec.name].trigger()
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        query = "select state from dag_run where dag_id = %s and state <> 'success'"
        with psycopg.connect(self._stack.database_url("airflow"), autocommit=True) as conn:
            time.sleep(0.5)
            while states := conn.execute(query, [spec.name]).fetchall():
                if ("failed",) in states or time.monotonic() > deadline:
                    raise SystemExit(f"A run of {spec.name} did not succeed. See {HOME / 'airflow' / 'logs'}.")
                time.sleep(0.1)

    def _run_here(self, spec: Pipeline) -> None:
        stack, run = self._stack, Run(spec.name, uuid4().hex)
        with (
            Ledger(stack.ledger_url) as ledger,
            Kafka(stack.kafka) as kafka,
            session_for(spec, stack.spark) as spark,
        ):
            begun = begin(ledger, spec, run, partial(kafka.offsets, spec.source), lambda *_: True)
            assert isinstance(begun, Begun), begun
            for part in begun.slices:
                work = take_try(ledger, spec, begun.claim, part.number)
                assert isinstance(work, SliceWork), work
                job = partial(run_slice, spark, spec, work, ledger.url, Servers(stack.kafka))
                process_slice(ledger, spec, work, job)
            commit(ledger, spec, begun.claim)
            settle(ledger, spec, run, succeeded=True)


def _worker_peak_mib(stack: Stack) -> int:
    workers = psutil.Process(stack.pids()["connect"]).children(recursive=True)
    lines = (line for each in workers for line in Path(f"/proc/{each.pid}/status").read_text().splitlines())
    return max(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) // 1024


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--pipelines", type=int, default=50, help="run only this many of the 50, and extrapolate")
    parser.add_argument("--backlog", type=int, default=20_000, help="records per table in the last commit")
    parser.add_argument("--without-airflow", action="store_true", help="do the tasks' work in this process")
    options = parser.parse_args()
    if options.rounds < 1 or not 1 <= options.pipelines <= 50 or not RECORDS <= options.backlog <= 20_000:
        parser.error(f"Use at least 1 round, 1 to 50 pipelines, and a backlog of {RECORDS} to 20000.")
    # Without this, SIGTERM would skip the stack's shutdown.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    shutil.rmtree(HOME, ignore_errors=True)
    separate = SEPARATE[: options.pipelines]
    with Stack(HOME, {"postgres", "kafka", "connect"}) if options.without_airflow else Stack(HOME, env=_ENV) as stack:
        workload = Workload(stack, [ROUTED, *separate], not options.without_airflow)
        rounds: list[tuple[float, float]] = []
        for number in range(options.rounds + 1):
            workload.produce(RECORDS)
            routed, apart = workload.load([ROUTED]), workload.load(separate) * len(SEPARATE) / len(separate)
            print(f"Round {number or '0 (warm-up)'}: routes {routed:.1f}, 50 pipelines {apart:.1f} CPU s", flush=True)
            rounds += [(routed, apart)] if number else []
        workload.produce(options.backlog)
        backlog_seconds, peak = workload.load([ROUTED]), _worker_peak_mib(stack)
    ratio = median(routed / apart for routed, apart in rounds)
    print(f"Ratio {ratio:.3f}; the target with Airflow is at most {TARGET_RATIO}.")
    print(f"Largest worker {peak} MiB; the target is at most {TARGET_MIB}.")
    result = {"ratio": ratio, "worker_mib": peak, "rounds": rounds, "backlog_seconds": backlog_seconds}
    (HOME / "result.json").write_text(json.dumps({**result, "options": vars(options)}, indent=2))


if __name__ == "__main__":
    main()
