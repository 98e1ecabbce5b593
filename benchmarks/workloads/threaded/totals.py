"""The cost that Accumulate(of=…) adds to a pipeline with a First or Upsert. Each key arrives twice."""

from __future__ import annotations

import time
from functools import partial
from itertools import product

import numpy as np
import psycopg

from benchmarks.backlog import COLUMNS, Backlog
from benchmarks.drain import Drain
from benchmarks.end_to_end.checks import check_table
from benchmarks.end_to_end.cpu import CpuMeter
from benchmarks.harness.bench import Aim, Bench, Figures, Work
from benchmarks.table import check_same, renew, spec_of
from ratchet import Accumulate, First, Upsert

PARENTS = {
    "First": First("bench_parent", key="id bigint", columns=COLUMNS.removeprefix("id bigint, ")),
    "Upsert": Upsert("bench_parent", key="id bigint", columns=COLUMNS.removeprefix("id bigint, "), order="score"),
    # The account scatters a transaction's keys over the index.
    "Composite Upsert": Upsert(
        "bench_parent", key="account string, id bigint", columns="amount double, score int, kind string", order="score"
    ),
}
TOTALS = Accumulate("bench_of", of="bench_parent", key="account string", sum="score int", count="n")
TRANSACTIONS = (2, 40)
"""Large transactions scan the parent, and small ones search its index."""


class _SecondArrivals(Backlog):
    """The second half of a backlog that is twice as long."""

    def fields(self, numbers: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray]:
        return super().fields(numbers + self.records)


def measure(bench: Bench) -> Figures:
    """Run each pipeline with and without totals, by turns."""
    contestants = [partial(_run, bench, *case) for case in product(PARENTS, TRANSACTIONS, (False, True))]
    return bench.alternate(bench.backlog(bench.records // 4, times=2), contestants)


def _title(parent: str, transactions: int, with_totals: bool) -> str:
    return f"{parent}{' and totals' if with_totals else ''}, {transactions} transactions"


def _run(bench: Bench, parent: str, transactions: int, with_totals: bool, backlog: Backlog) -> dict[str, float]:
    sinks, size = (PARENTS[parent], *[TOTALS] * with_totals), max(2 * backlog.part // transactions, 10_000)
    spec = spec_of(f"bench_{time.time_ns() // 10**6}", backlog, *sinks, max_records=size)
    renew(bench.url, spec)
    with CpuMeter(bench.stack.pids()) as cpu:
        seconds = Drain(bench.url, bench.stack.kafka, bench.stack.spark, spec).run()
    check_table(bench.url, "bench_parent", (Backlog if parent == "First" else _SecondArrivals)({}, backlog.part))
    if with_totals:
        with psycopg.connect(bench.url) as conn:
            expected = conn.execute("select account, sum(score), count(*) from bench_parent group by 1").fetchall()
        check_same(bench.url, TOTALS.name, ("account", "score_sum", "n"), expected)
    title = _title(parent, transactions, with_totals)
    return {title: seconds, f"{title}, CPU": cpu.own + sum(cpu.servers.values())}


WORK = Work(
    "Totals of a keyed sink",
    frozenset({"postgres", "kafka", "connect"}),
    measure,
    tuple(
        Aim(_title(parent, number, True) + unit, "times the time of", 1.3, _title(parent, number, False) + unit)
        for parent, number, unit in product(PARENTS, TRANSACTIONS, ("", ", CPU"))
    ),
)
