"""Measures the CPU time of one small run through Airflow, beside a DAG of four trivial Python tasks.

The figures cover all servers and tasks, less what they use when idle. They are saved in .state/bench-small/result.json.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from contextlib import closing
from statistics import median

import psycopg
from kafka import KafkaProducer

from benchmarks.backlog import create_topic
from benchmarks.end_to_end import airflow_runs
from benchmarks.end_to_end.cpu import CpuMeter
from benchmarks.harness.runner import Parser, save
from benchmarks.latency import Runs
from ratchet.dev.stack import CHECKOUT, Stack

HOME = CHECKOUT / ".state" / "bench-small"
PIPELINE, TRIVIAL = "small", "trivial"
RECORDS = 100
TARGET = 1.5
_TIMEOUT_SECONDS = 180
_FILES = {
    "ratchet_pipelines/__init__.py": "",
    "ratchet_pipelines/small.py": """
from ratchet import Append, Json, Pipeline, Topic

COLUMNS = "id bigint, account string"
PIPELINE = Pipeline(name="small", source=Topic("small", value=Json(COLUMNS)), sinks=[Append("small", columns=COLUMNS)])
""",
    "ratchet_dags.py": """
from ratchet.airflow.dags import create_dags

globals().update(create_dags())
""",
    "trivial.py": """
from airflow.sdk import DAG, chain, task

with DAG("trivial"):
    chain(*(task(task_id=f"task_{number}")(lambda: None)() for number in range(4)))
""",
}


class Workload:
    """Runs the two DAGs, one run at a time."""

    def __init__(self, stack: Stack):
        self._stack, self._sent = stack, 0
        self._airflow = psycopg.connect(stack.database_url("airflow"), autocommit=True)
        self._producer = KafkaProducer(bootstrap_servers=stack.kafka["bootstrap.servers"], linger_ms=100)
        self._dags = {name: Runs(name, stack) for name in (PIPELINE, TRIVIAL)}
        for dag in self._dags.values():
            dag.appear()
        self._airflow.execute("update dag set is_paused = true where dag_id = 'ratchet_maintenance'")

    def run(self, dag: str, times: int) -> None:
        for _ in range(times):
            if dag == PIPELINE:
                for number in range(self._sent, self._sent + RECORDS):
                    self._producer.send(PIPELINE, b'{"id": %d, "account": "a"}' % number, partition=number % 2)
                self._producer.flush()
                self._sent += RECORDS
            run_id, _ = self._dags[dag].trigger()
            deadline = time.monotonic() + _TIMEOUT_SECONDS
            # Polling the REST API would add to the measured CPU time.
            query = "select state from dag_run where run_id = %s"
            while (state := self._airflow.execute(query, [run_id]).fetchall()[0][0]) != "success":
                if state == "failed" or time.monotonic() > deadline:
                    raise SystemExit(f"A run of {dag} is {state}. See the logs in {HOME / 'airflow' / 'logs'}.")
                time.sleep(0.1)

    def check(self) -> None:
        with psycopg.connect(self._stack.ledger_url) as conn:
            rows = conn.execute("select id, _txid from small order by id").fetchall()
        if rows != [(number, number // RECORDS + 1) for number in range(self._sent)]:
            raise SystemExit("The sink does not hold each record once, with one transaction per run.")

    def close(self) -> None:
        self._producer.close()
        self._airflow.close()


def create_stack() -> Stack:
    """Return a stack with a user's project layout and Airflow's own executor."""
    dags = HOME / "dags"
    for name, source in _FILES.items():
        (dags / name).parent.mkdir(parents=True, exist_ok=True)
        (dags / name).write_text(source)
    shutil.rmtree(HOME / "kafka", ignore_errors=True)
    env = {
        "AIRFLOW__CORE__DAGS_FOLDER": str(dags),
        "AIRFLOW__CORE__PLUGINS_FOLDER": str(HOME / "plugins"),
        "AIRFLOW__CORE__EXECUTOR": "LocalExecutor",
        # Periodic parsing would fall into some measurements and not into others.
        "AIRFLOW__DAG_PROCESSOR__MIN_FILE_PROCESS_INTERVAL": "3600",
    }
    return Stack(HOME, env=env, before_airflow=_reset)


def _reset(stack: Stack) -> None:
    airflow_runs.reset(stack)
    create_topic(stack.kafka, PIPELINE, 2)
    env = {**os.environ, "RATCHET_LEDGER_URL": stack.ledger_url}
    subprocess.run([sys.executable, "-m", "ratchet", "migrate"], cwd=HOME, env=env, check=True)


def measure_round(stack: Stack, workload: Workload, runs: int) -> dict[str, dict[str, float]]:
    """Return each DAG's CPU seconds per run above idle, by server and in total."""
    idle = CpuMeter.idle(stack.pids())
    result: dict[str, dict[str, float]] = {}
    for dag in (PIPELINE, TRIVIAL):
        with CpuMeter(stack.pids()) as cpu:
            workload.run(dag, runs)
        cost = {name: seconds / runs for name, seconds in cpu.above(idle).items()}
        result[dag] = {"total": sum(cost.values()), **cost}
        _show(dag, result[dag])
    return result


def _show(label: str, cost: dict[str, float]) -> None:
    print(f"{label}: {', '.join(f'{name} {seconds:.2f}' for name, seconds in cost.items())}", flush=True)


def main() -> None:
    parser = Parser(__doc__, rounds=3)
    parser.add_count("runs", 4, "runs of each DAG per round")
    options = parser.start()
    with create_stack() as stack, closing(Workload(stack)) as workload:
        workload.run(PIPELINE, 2 * options.runs)
        workload.run(TRIVIAL, 1)
        print("CPU seconds per run above idle; the scheduler's include the tasks.", flush=True)
        rounds = [measure_round(stack, workload, options.runs) for _ in range(options.rounds)]
        workload.check()
    medians = {
        dag: {name: median(each[dag][name] for each in rounds) for name in cost} for dag, cost in rounds[0].items()
    }
    for dag, cost in medians.items():
        _show(f"median of {dag}", cost)
    ratio = medians[PIPELINE]["total"] / medians[TRIVIAL]["total"]
    print(f"Ratio {ratio:.2f}; the target of at most {TARGET} is {'met' if ratio <= TARGET else 'missed'}.")
    save(HOME / "result.json", {"ratio": ratio, "medians": medians, "rounds": rounds})


if __name__ == "__main__":
    main()
