"""A revision of a large Append while small transactions are committed: how long one of these is held up."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

from benchmarks.harness.bench import Aim, Bench, Figures, Work
from benchmarks.table import checkpoint, empty
from benchmarks.workloads.staged import Line

DELAYED, ALONE, ITSELF = "longest live commit meanwhile", "longest live commit before", "the revision's commit"
LIVE = 1_000
"""Records of a live transaction."""
BEFORE = 20
"""Live commits before the revision, for comparison."""


def measure(bench: Bench) -> Figures:
    """One revision a run, of 1.25 times the records, in a pipeline of its own."""
    seconds: Figures = {DELAYED: [], ALONE: [], ITSELF: []}
    for run in range(bench.runs):
        with Line(bench.url, f"bench_revision_{time.time_ns() // 10**6}") as line, ThreadPoolExecutor(1) as beside:
            line.time_commit(line.prepare(bench.records * 5 // 4, "first"))
            revision = line.revise("first")
            checkpoint(bench.url)
            before = [_live(line, f"before {n}") for n in range(BEFORE)]
            itself = beside.submit(line.time_commit, revision)
            meanwhile: list[float] = []
            while not (meanwhile and itself.done()):
                meanwhile.append(_live(line, f"meanwhile {len(meanwhile)}"))
            took = {DELAYED: max(meanwhile), ALONE: max(before), ITSELF: itself.result()}
            line.check_positions()
            empty(bench.url, line.rows)
        for name, of in took.items():
            seconds[name].append(of)
            bench.tell(f"run {run + 1}, {name}: {of:.3f} s")
        bench.tell(f"run {run + 1}: {len(meanwhile)} live commits meanwhile")
    return seconds


def _live(line: Line, run_id: str) -> float:
    """Seconds of the commit of a small transaction."""
    return line.time_commit(line.prepare(LIVE, run_id))


WORK = Work("Revision of a large Append", frozenset({"postgres"}), measure, (Aim(DELAYED, "seconds", 1.0),))
