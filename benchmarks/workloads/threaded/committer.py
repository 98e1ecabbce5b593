"""The time that an empty committer adds to the commit of 1,000 records."""

from __future__ import annotations

import time
from contextlib import ExitStack

from benchmarks.backlog import COLUMNS
from benchmarks.harness.bench import Aim, Bench, Figures, Work
from benchmarks.workloads.staged import Line
from ratchet import Append, Committer, First

SINKS = "Append", "keyed sink"
COMMITS_PER_RUN = 30
COMMITTER = Committer("benchmarks.workloads.empty_committer:do_nothing")


def measure(bench: Bench) -> Figures:
    """Commit in four pipelines by turns. The first round is a warm-up."""
    seconds: Figures = {}
    with ExitStack() as stack:
        lines: dict[str, Line] = {}
        for kind in SINKS:
            for suffix, committers in (("", []), (", empty committer", [COMMITTER])):
                name = f"bench_call_{time.time_ns() // 1000}"
                keyed = First(name, key="id bigint", columns=COLUMNS.removeprefix("id bigint, "))
                line = Line(bench.url, name, sink=Append(name, columns=COLUMNS) if kind == "Append" else keyed)
                line.spec = line.spec.model_copy(update={"committers": committers})
                lines[kind + suffix] = stack.enter_context(line)
        for number in range(COMMITS_PER_RUN * bench.runs + 1):
            for title, line in lines.items():
                took = line.time_commit(line.prepare(1_000, str(number)))
                if number:
                    seconds.setdefault(title, []).append(took)
    return seconds


WORK = Work(
    "Commit of 1,000 records",
    frozenset({"postgres"}),
    measure,
    tuple(Aim(f"{kind}, empty committer", "seconds more than", 0.005, kind) for kind in SINKS),
)
