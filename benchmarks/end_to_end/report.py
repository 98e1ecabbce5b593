"""Summarizes the measurements and prints them as tables."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from statistics import median
from typing import Any

from rich.console import Console
from rich.table import Table

from benchmarks.end_to_end.contestants import Measurement
from benchmarks.end_to_end.cpu import MACHINE
from benchmarks.harness.bench import Aim


def summarize(aims: Sequence[Aim], records: int, measurements: dict[str, list[Measurement]]) -> dict[str, Any]:
    """Return a workload's entry in result.json. An aim is evaluated only if both of its contestants ran."""
    seconds = {name: [run.seconds for run in runs] for name, runs in measurements.items()}
    ratios = {aim: aim.value(seconds) for aim in aims if {aim.of, aim.beside} <= seconds.keys()}
    return {
        "records": records,
        "runs": {name: [asdict(run) for run in runs] for name, runs in measurements.items()},
        "median": {name: median(runs) for name, runs in seconds.items()},
        "aims": [{"aim": str(aim), "value": ratio, "is_met": aim.is_met(ratio)} for aim, ratio in ratios.items()],
    }


def show(console: Console, result: dict[str, Any]) -> None:
    """Print the throughput, the profile and the aims."""
    title = f"Medians of {result['runs']} run(s), measured in {result['minutes']} minutes"
    throughput = Table(
        "workload", "records", "contestant", "each run (s)", "seconds", "records/s", "CPU s", "worker MiB", title=title
    )
    profile = Table("workload", "contestant", "counts", "CPU seconds by process group", title="Profile (medians)")
    aims = Table("workload", "aim", "measured", "met", title="Aims")
    for workload, summary in result["works"].items():
        records = summary["records"]
        for contestant, runs in summary["runs"].items():
            seconds, cpu = summary["median"][contestant], _medians([run["cpu"] for run in runs])
            each = " ".join(f"{run['seconds']:.1f}" for run in runs)
            figures = f"{seconds:.1f}", f"{records / seconds:,.0f}", f"{cpu.pop(MACHINE):.1f}"
            peak = max(run["worker_mib"] or 0 for run in runs)
            throughput.add_row(workload, f"{records:,}", contestant, each, *figures, str(peak or ""))
            counts = ", ".join(f"{name} {n:g}" for name, n in _medians([run["counts"] for run in runs]).items())
            groups = sorted(cpu.items(), key=lambda group: -group[1])
            usage = ", ".join(f"{name} {used:.1f}" for name, used in groups if used >= 0.05)
            profile.add_row(workload, contestant, counts, usage)
        for aim in summary["aims"]:
            aims.add_row(workload, aim["aim"], f"{aim['value']:.2f}", "yes" if aim["is_met"] else "NO")
    for table in (throughput, profile, aims):
        if table.row_count:
            console.print(table)
    memory = ", ".join(f"{name} {size / 2**20:,.0f}" for name, size in result["peak_memory"].items())
    console.print(f"Peak memory in MiB: {memory}", markup=False)


def _medians(runs: list[dict[str, float]]) -> dict[str, float]:
    return {name: median(run.get(name, 0) for run in runs) for name in runs[0]}
