"""Measures the CPU time of a small commit over 50 tables, with routes and with one pipeline per table.

The times cover all servers and tasks, less what they use when idle. The routes then load a backlog, to find the peak
memory of a Spark worker. The figures are saved in .state/bench-mirror/result.json.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Sequence
from functools import partial
from statistics import median
from uuid import uuid4

import psycopg
from confluent_kafka import Producer
from psycopg import sql

from benchmarks.end_to_end import memory
from benchmarks.end_to_end.cpu import CpuMeter
from benchmarks.harness.runner import Parser, save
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
_TIMEOUT_SECONDS = 600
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
                conn.execute("update dag set is_paused = true where dag_id = 'ratchet_maintenance'")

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
        idle, run = CpuMeter.idle(self._stack.pids()), self._run_dag if self._dags else self._run_here
        with CpuMeter(self._stack.pids()) as cpu:
            for spec in specs:
                run(spec)
        expected = [(key, key * self._version) for key in range(self._rows)]
        with psycopg.connect(self._stack.ledger_url) as conn:
            for sink in (sink for spec in specs for sink in spec.sinks):
                query = sql.SQL("select id, amount from {} order by id").format(sql.Identifier(*sink.table))
                if conn.execute(query).fetchall() != expected:
                    raise SystemExit(f"Table {sink.name} differs from its topic.")
        own = 0 if self._dags else cpu.own - idle.own * cpu.elapsed / idle.elapsed
        return own + sum(cpu.above(idle).values())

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


def main() -> None:
    parser = Parser(__doc__, rounds=3)
    parser.add_count("pipelines", 50, "run only this many of the 50, and extrapolate")
    parser.add_count("backlog", 20_000, "records per table in the last commit", minimum=RECORDS)
    parser.add_argument("--without-airflow", action="store_true", help="do the tasks' work in this process")
    options = parser.start()
    if options.pipelines > 50 or options.backlog > 20_000:
        parser.error("--pipelines must be at most 50, and --backlog at most 20000.")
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
        backlog_seconds, peak = workload.load([ROUTED]), memory.read_peak(stack)
    ratio = median(routed / apart for routed, apart in rounds)
    print(f"Ratio {ratio:.3f}; the target with Airflow is at most {TARGET_RATIO}.")
    print(f"Largest worker {peak} MiB; the target is at most {TARGET_MIB}.")
    result = {"ratio": ratio, "worker_mib": peak, "rounds": rounds, "backlog_seconds": backlog_seconds}
    save(HOME / "result.json", {**result, "options": vars(options)})


if __name__ == "__main__":
    main()
