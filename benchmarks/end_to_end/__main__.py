"""Measures throughput through Airflow, beside Flink, Structured Streaming and Kafka Connect.

The results are saved in .state/bench-airflow/result.json, and the input topics are kept for the next run.
"""

from __future__ import annotations

import argparse
import json
import platform
import signal
import sys
import time
from typing import Any

import psycopg

from benchmarks.end_to_end import airflow_runs, flink, kafka_connect, report
from benchmarks.end_to_end.contestants import Contest
from benchmarks.end_to_end.orders import contest as orders
from benchmarks.end_to_end.orders.workloads import ORDERS, VARIANTS
from benchmarks.end_to_end.workloads import CONTESTANTS, FLINK, KAFKA_CONNECT, STREAMING, THREADS, WORKLOADS
from benchmarks.harness.command import console
from benchmarks.workloads.threaded import WORKS as THREADED_WORKLOADS
from ratchet.dev.stack import CHECKOUT, CORES, Stack, jars

HOME = CHECKOUT / ".state" / "bench-airflow"
ALL_WORKLOADS = ORDERS | WORKLOADS
ALL_CONTESTANTS = tuple(dict.fromkeys([*CONTESTANTS, *VARIANTS]))


def main() -> None:
    """Measure the selected workloads, then print and save the results."""
    options = _parse_arguments()
    if not set(options.works) <= ALL_WORKLOADS.keys():
        from benchmarks import throughput

        print("Only the threaded harness has all of these workloads, so this run is `make bench-threads`.")
        return throughput.main()
    entrants = {
        name: selected
        for name in options.works
        if (selected := [each for each in ALL_WORKLOADS[name].contestants if each in options.contestants])
    }
    if not entrants:
        raise SystemExit("The selected contestants run none of the selected workloads. Change WORKS or CONTESTANTS.")
    needed = set().union(*entrants.values())
    servers = {"postgres", "kafka"}
    if needed - {FLINK, STREAMING, KAFKA_CONNECT}:
        servers.add("connect")
    if needed - {FLINK, STREAMING, KAFKA_CONNECT, THREADS}:
        servers.add("airflow")

    # Without this, SIGTERM would skip the stack's shutdown and leave Airflow's workers running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    output, started = console(), time.monotonic()
    result: dict[str, Any] = {
        "records": options.records,
        "runs": options.runs,
        "machine": {"cores": CORES, "system": platform.platform(), "python": platform.python_version()},
        "works": {},
    }
    if FLINK in needed:
        flink.build(HOME / "flink")
    if KAFKA_CONNECT in needed:
        jars.fetch(CHECKOUT, [kafka_connect.JARS])
    deployed = [WORKLOADS[name].for_contestant(each) for name in entrants.keys() - ORDERS for each in entrants[name]]
    env = airflow_runs.write_project(HOME / "project", deployed, options.records)
    for name in entrants.keys() & ORDERS:
        ORDERS[name].deploy(HOME / "project", entrants[name])
    sys.path.append(str(HOME / "project"))
    with (
        Stack(
            HOME, servers, env=env, lasting=True, before_airflow=_reset, alter=flink.allow_prepared_transactions
        ) as stack,
        Contest(stack, options.records, options.runs, lambda line: output.print(line, markup=False)) as contest,
    ):
        for name, contestants in entrants.items():
            if name in ORDERS:
                records = ORDERS[name].records(options.records)
                phases = {name: orders.measure(contest, ORDERS[name], contestants)}
            else:
                records = WORKLOADS[name].backlog(stack.kafka, options.records, is_warmup=False).records
                phases = contest.measure(WORKLOADS[name], contestants)
            for phase, measurements in phases.items():
                result["works"][phase] = report.summarize(ALL_WORKLOADS[name].aims, records, measurements)
            result |= {"minutes": round((time.monotonic() - started) / 60, 1), "peak_memory": stack.peak_memory()}
            # Saving after each workload keeps its results if a later one fails.
            (HOME / "result.json").write_text(json.dumps(result, indent=2))
    report.show(output, result)


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=8_000_000)
    parser.add_argument("--runs", type=int, default=3)
    for option, names in (("--works", ALL_WORKLOADS), ("--contestants", ALL_CONTESTANTS)):
        parser.add_argument(
            option, type=lambda text: text.split(","), default=list(names), help=f"any of {','.join(names)}"
        )
    options = parser.parse_args()
    min_records = max((w.partitions * w.divisor for w in WORKLOADS.values() if w.name in options.works), default=32)
    if options.runs < 1 or options.records < min_records:
        parser.error(f"--runs must be at least 1, and --records at least {min_records}.")
    if not set(options.contestants) <= set(ALL_CONTESTANTS):
        parser.error(f"Unknown contestant. Choose from {', '.join(ALL_CONTESTANTS)}.")
    if not any(set(options.works) <= known.keys() for known in (ALL_WORKLOADS, THREADED_WORKLOADS)):
        parser.error(
            f"Unknown workload. Choose from {', '.join(ALL_WORKLOADS)}, "
            f"or from those of `make bench-threads`: {', '.join(THREADED_WORKLOADS)}."
        )
    return options


def _reset(stack: Stack) -> None:
    """Remove an earlier benchmark's ledger, tables and DAGs, which may be unfinished or from another commit."""
    flink.roll_back_leftovers(stack.ledger_url)
    with psycopg.connect(stack.database_url("postgres"), autocommit=True) as conn:
        conn.execute("drop database ratchet with (force)")
        conn.execute("create database ratchet")
    if "airflow" in stack.servers:
        airflow_runs.forget_dags(stack)


if __name__ == "__main__":
    main()
