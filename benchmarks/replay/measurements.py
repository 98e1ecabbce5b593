"""Loads a pipeline, replays it through Airflow, and checks the result."""

from __future__ import annotations

import compileall
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from runpy import run_path
from typing import Any, LiteralString

import httpx
import psycopg

from benchmarks.backlog import COLUMNS, Backlog
from benchmarks.drain import Drain
from benchmarks.end_to_end import airflow_runs
from benchmarks.end_to_end.checks import WrongOutput, check_table
from benchmarks.end_to_end.workloads import WORKLOADS
from benchmarks.latency import Runs
from benchmarks.table import checkpoint, renew
from ratchet import Pipeline
from ratchet.dev.stack import CHECKOUT, Stack
from ratchet.dev.stack.addresses import Addresses

HOME = CHECKOUT / ".state" / "bench-replay"
SMALL_RECORDS = 1_000
"""The size of a small transaction."""
_POLL_SECONDS, _TIMEOUT_SECONDS = 0.5, 3_600
_SPEC = """from benchmarks.end_to_end.specs import build_spec

PIPELINE = build_spec({name!r}, "append", {topic!r}, {columns!r}, "").model_copy(update={{"schedule": "@daily"}})
"""


def measure_large(records: int) -> dict[str, float]:
    """Return the seconds of a first load with default sizes, and of its replay in both ways."""
    warmup, backlog = (WORKLOADS["append"].backlog({}, records, is_warmup) for is_warmup in (True, False))
    with _deploy(warmup=warmup, large=backlog) as (first, pipeline):
        # A cold first load would flatter the replays.
        first.load()
        return {"load": pipeline.load(), "backfill": pipeline.backfill(), "replay": pipeline.replay()}


def measure_small(transactions: int) -> float:
    """Return the seconds that the replay of that many small transactions takes."""
    with _deploy(small=Backlog({}, transactions * SMALL_RECORDS, max_records=SMALL_RECORDS)) as (pipeline,):
        stack, spec = pipeline.stack, pipeline.spec.model_copy(update={"max_records": SMALL_RECORDS})
        Drain(stack.ledger_url, stack.kafka, stack.spark, spec).run()
        if (loaded := len(pipeline.commits())) != transactions:
            raise WrongOutput(f"The setup loaded {loaded} transactions, not {transactions}.")
        return pipeline.replay()


@dataclass(frozen=True)
class DeployedPipeline:
    stack: Stack
    spec: Pipeline
    backlog: Backlog
    env: dict[str, str]

    def load(self) -> float:
        checkpoint(self.stack.ledger_url)
        seconds, _, counts = airflow_runs.drain(self.stack, self.spec, self.backlog.records)
        self._report("load", seconds, counts["DAG runs"])
        return seconds

    def backfill(self) -> float:
        [(first, last)] = self._query(
            "select date_trunc('day', min(earliest), 'UTC'), max(latest) from ratchet.time_ranges where pipeline = %s"
        )
        dates = {"from_date": first.isoformat(), "to_date": last.isoformat()}
        body = {"dag_id": self.spec.name, "reprocess_behavior": "completed", **dates}
        url = f"{self.stack.airflow_url}/api/v2/backfills"
        return self._time("backfill", lambda: httpx.post(url, json=body, timeout=60).raise_for_status())

    def replay(self) -> float:
        arguments = ["replay", self.spec.name, "--from=1", f"--to={max(self.commits())}", "--reason=benchmark"]

        def request() -> None:
            command = [Path(sys.executable).with_name("ratchet"), *arguments]
            subprocess.run(command, env={**os.environ, **self.env}, check=True, stdout=subprocess.DEVNULL)
            # Maintenance would start the first run at some point in the next minute.
            Runs(self.spec.name, self.stack).trigger()

        return self._time("replay", request)

    def commits(self) -> dict[int, int]:
        """Return the number of committed results by txid."""
        query = "select txid, count(*) from ratchet.transactions where pipeline = %s and state = 'COMMITTED' group by 1"
        return dict(self._query(query))

    def _time(self, name: str, request: Callable[[], object]) -> float:
        expected = {txid: count + 1 for txid, count in self.commits().items()}
        # Otherwise autovacuum cleans up after the previous measurement during this one.
        with psycopg.connect(self.stack.ledger_url, autocommit=True) as conn:
            conn.execute("vacuum analyze")
        checkpoint(self.stack.ledger_url)
        started = datetime.now(UTC)
        request()
        states = self._await_runs(started)
        wrong = [txid for txid, count in self.commits().items() if count != expected.get(txid)]
        if wrong or set(states) != {"success"}:
            raise WrongOutput(
                f"The runs of the {name} are {sorted(set(states))}, and {len(wrong)} transactions were not replayed "
                f"exactly once. See the task logs in {self.stack.home / 'airflow' / 'logs'}."
            )
        [(ended,)] = self._query("select max(committed_at) from ratchet.transactions where pipeline = %s")
        seconds = (ended - started).total_seconds()
        self._report(name, seconds, len(states))
        return seconds

    def _await_runs(self, since: datetime) -> list[str]:
        query = "select state from dag_run where dag_id = %s and (end_date is null or end_date >= %s)"
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        with psycopg.connect(self.stack.database_url("airflow"), autocommit=True) as conn:
            while True:
                time.sleep(_POLL_SECONDS)
                states = [state for (state,) in conn.execute(query, [self.spec.name, since])]
                if {"queued", "running"}.isdisjoint(states) or time.monotonic() > deadline:
                    return states

    def _report(self, name: str, seconds: float, runs: int) -> None:
        check_table(self.stack.ledger_url, self.spec.sinks[0].name, self.backlog)
        size = f"records: {self.backlog.records:,}, transactions: {len(self.commits())}, DAG runs: {runs}"
        print(f"{self.spec.name} {name}: {seconds:.1f} s ({size})", flush=True)

    def _query(self, query: LiteralString) -> list[Any]:
        with psycopg.connect(self.stack.ledger_url) as conn:
            return conn.execute(query, [self.spec.name]).fetchall()


@contextmanager
def _deploy(**backlogs: Backlog) -> Generator[list[DeployedPipeline]]:
    """Start empty servers, with a filled topic and a pipeline of the given name for each backlog."""
    project, source = HOME / "project", CHECKOUT / "include"
    # A baseline is not installed, so it has no bytecode and is not on the path.
    compileall.compile_dir(source, quiet=1)
    env = airflow_runs.write_project(project, [], 0)
    env["PYTHONPATH"] = os.pathsep.join(map(str, (project, source, CHECKOUT)))
    # A Backfill needs a schedule, whose own runs would disturb the measurement.
    env["AIRFLOW__SCHEDULER__USE_JOB_SCHEDULE"] = "False"
    modules = {name: project / env["RATCHET_PIPELINES"] / f"{name}.py" for name in backlogs}
    for name, module in modules.items():
        module.write_text(_SPEC.format(name=name, topic=backlogs[name].topic, columns=COLUMNS))
    shutil.rmtree(HOME / "stack", ignore_errors=True)
    with Stack(HOME / "stack", {"postgres", "kafka", "connect", "airflow"}, env=env, lasting=True) as stack:
        pipelines, addresses = [], Addresses(stack.ledger_url, stack.kafka, stack.spark, stack.airflow_url)
        for name, module in modules.items():
            spec, backlog = run_path(str(module))["PIPELINE"], replace(backlogs[name], kafka=stack.kafka)
            backlog.fill()
            renew(stack.ledger_url, spec)
            Runs(name, stack).appear()
            pipelines.append(DeployedPipeline(stack, spec, backlog, env | addresses.variables))
        yield pipelines
