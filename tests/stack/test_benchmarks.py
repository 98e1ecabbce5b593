"""The benchmarks still run: nothing else calls them, and they call what everything else does."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from benchmarks.curves import CURVES
from benchmarks.end_to_end.orders.workloads import ORDERS
from benchmarks.end_to_end.workloads import WORKLOADS
from benchmarks.workloads.threaded import WORKS
from ratchet.dev.stack import CHECKOUT

SECONDS = 1800
"""Beside other tests, each takes several times as long as alone."""
pytestmark = pytest.mark.timeout(SECONDS + 60)


def measured(works: str, records: int) -> dict:
    """What one run of these works leaves behind."""
    command = [sys.executable, "-m", "benchmarks.throughput", "--works", works]
    command += ["--records", str(records), "--runs", "1"]
    done = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads((CHECKOUT / ".state" / "bench" / "result.json").read_text())["works"]


@pytest.mark.all
def test_every_curve_is_measured_and_drawn():
    command = [sys.executable, "-m", "benchmarks.curves", "--records", "32000", "--runs", "1"]
    done = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr
    said = (CHECKOUT / ".state" / "bench" / "curves.md").read_text()
    assert [line[4:] for line in said.splitlines() if line.startswith("### ")] == [c.title for c in CURVES.values()]
    assert said.count("xychart-beta") == len(CURVES)


@pytest.mark.all
@pytest.mark.parametrize(
    "works",
    [
        "commit,view,revision",
        "totals",
        "avro,parquet,delta,iceberg",
        "direct,executors,serial",
    ],
)
def test_every_contestant_is_measured_and_every_aim_is_judged(works):
    names = works.split(",")
    found = measured(works, records=32_000)
    assert list(found) == names
    for name in names:
        assert all(figures for figures in found[name]["figures"].values())
        assert [aim["said"] for aim in found[name]["aims"]] == [str(aim) for aim in WORKS[name].aims]


@pytest.mark.all
def test_every_workload_is_measured_through_airflow_beside_its_peers() -> None:
    command = [sys.executable, "-m", "benchmarks.end_to_end", "--records", "32000", "--runs", "1"]
    process = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, timeout=SECONDS)
    assert process.returncode == 0, process.stdout + process.stderr
    results = json.loads((CHECKOUT / ".state" / "bench-airflow" / "result.json").read_text())["works"]
    phases = ORDERS | {phase: workload for workload in WORKLOADS.values() for phase in workload.phases}
    assert list(results) == list(phases)
    for name, workload in phases.items():
        runs = results[name]["runs"]
        assert list(runs) == list(workload.contestants)
        assert all(run["seconds"] > 0 and run["cpu"]["machine"] > 0 for (run,) in runs.values())
        assert runs["ratchet"][0]["counts"]["tasks"] >= 3
        assert runs["ratchet"][0]["cpu"]["scheduler"] > 0
        assert runs["ratchet"][0]["worker_mib"] > 50
        assert [aim["aim"] for aim in results[name]["aims"]] == [str(aim) for aim in workload.aims]
