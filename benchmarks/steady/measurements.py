"""Measures each workload in three consecutive windows on one stack."""

from __future__ import annotations

import time
from collections.abc import Sequence
from statistics import median, quantiles

import psutil

from benchmarks.steady.deployment import Deployment, deploy
from ratchet import Arrivals
from ratchet.dev.stack import CHECKOUT

HOME = CHECKOUT / ".state" / "bench-steady"
WINDOWS = 3
Figures = dict[str, float]


def measure(pipelines: int, scale: float) -> dict[str, Figures]:
    """Measure many pipelines with `Arrivals()`, one of them, none, and one with the recommended settings."""
    many = [f"p{number}" for number in range(pipelines)]
    # The paced and idle windows each contain one run of the maintenance DAG.
    minute = 60 * scale
    can_pace = "min_interval" in Arrivals.model_fields
    paced = f"Arrivals(min_interval=timedelta(seconds={minute}))" if can_pace else "Arrivals()"
    with deploy(HOME / "stack", {**dict.fromkeys(many, "Arrivals()"), "paced": paced}) as deployment:
        deployment.produce(many, 0.1)
        deployment.drain(many)
        results = {"many": _measure_workload(deployment, "many", many, 40 * scale)}
        results["unpaced"] = _measure_workload(deployment, "unpaced", many[:1], 10 * scale)
        if can_pace:
            before = _cpu_seconds()
            time.sleep(minute)
            results["idle"] = report("idle", {"cores": (_cpu_seconds() - before) / minute})
            results["paced"] = _measure_workload(deployment, "paced", ["paced"], minute)
            extra, runs = results["paced"]["cores"] - results["idle"]["cores"], results["paced"]["runs_per_day"]
            print(f"Paced: {extra:.3f} cores above idle (target: 0.1), {runs:,.0f} runs a day (3,000).", flush=True)
    return results


def _measure_workload(deployment: Deployment, label: str, names: Sequence[str], seconds: float) -> Figures:
    """Return the medians of the windows, and the storage per run over all of them."""
    usage, earlier_runs = deployment.usage(names), deployment.runs(names)
    windows: list[tuple[float, float, Figures]] = []
    for _ in range(WINDOWS):
        start, cpu, runs = time.time(), _cpu_seconds(), deployment.runs(names)
        deployment.produce(names, seconds)
        end, cpu, runs = time.time(), _cpu_seconds() - cpu, deployment.runs(names) - runs
        windows.append((start, end, {"cores": cpu / (end - start), "runs_per_day": runs * 86_400 / (end - start)}))
    deployment.drain(names)
    samples: list[Figures] = []
    for number, (start, end, figures) in enumerate(windows, 1):
        ages = deployment.ages(names, start, end)
        figures |= {"median_age": median(ages), "p95_age": quantiles(ages, n=20, method="inclusive")[-1]}
        samples.append(report(f"{label}, window {number}", figures))
    medians = report(f"{label}, medians", {key: median(each[key] for each in samples) for key in samples[0]})
    runs = deployment.runs(names) - earlier_runs
    growth = {key: (total - usage[key]) / runs for key, total in deployment.usage(names).items()}
    return medians | report(f"{label}, per run of {runs}", growth)


def _cpu_seconds() -> float:
    times = psutil.cpu_times()
    return times.user + times.system + times.nice


def report(label: str, figures: Figures) -> Figures:
    print(f"{label}: {'; '.join(f'{key} {value:,.2f}' for key, value in figures.items())}", flush=True)
    return figures
