"""Compares the age of arriving records during a Backfill with that before it. Results are in .state/bench-steady."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from statistics import median, quantiles

from benchmarks.harness.runner import Parser, save, verdict
from benchmarks.steady.deployment import Deployment, deploy
from benchmarks.steady.measurements import HOME, Figures, report

NAME = "arriving"
TARGET = 3
_TIMEOUT_SECONDS = 1800


def main() -> None:
    parser = Parser(__doc__, days=30)
    parser.add_count("records", 10_000, "the records of each day")
    parser.add_count("seconds", 60, "the length of the window without a Backfill")
    parser.add_count("active", 1, "the Backfill's Max Active Runs, which is 1 in Airflow's form")
    options = parser.start()
    today = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    days = [today - timedelta(days=options.days + 1 - n) for n in range(options.days)]
    with deploy(HOME / "stack", {NAME: 'Arrivals(), keep_records="forever"'}) as deployment:
        for day in days:
            deployment.produce_at(NAME, day + timedelta(hours=12), options.records)
        deployment.drain([NAME])
        end = time.time() + options.seconds
        results = {"without": _measure(deployment, "without a Backfill", lambda: time.time() > end)}
        deployment.start_backfill(NAME, days[0], days[-1], options.active)
        results["during"] = _measure(deployment, "during the Backfill", lambda: not deployment.backfill_runs(NAME)[1])
        outcome = deployment.backfill_runs(NAME)[0], deployment.replayed_rows(NAME)
        if outcome != (len(days), len(days) * options.records):
            raise SystemExit(f"The Backfill had {outcome[0]} successful runs, and replayed {outcome[1]} rows.")
    save(HOME / "backfill.json", results)
    ratio = results["during"]["p95_age"] / results["without"]["p95_age"]
    print(f"The p95 age is {ratio:.2f} times as high (target: at most {TARGET}; met: {verdict(ratio <= TARGET)}).")


def _measure(deployment: Deployment, label: str, is_over: Callable[[], bool]) -> Figures:
    """Produce records until the window is over. The machine's load is its average over the last minute."""
    start = time.time()
    while not is_over():
        if time.time() > start + _TIMEOUT_SECONDS:
            raise SystemExit(f"Timed out after {_TIMEOUT_SECONDS} s {label}. See the stack's logs.")
        deployment.produce([NAME], 1)
    end, load = time.time(), os.getloadavg()[0]
    deployment.drain([NAME])
    ages = deployment.ages([NAME], start, end)
    p95 = quantiles(ages, n=20, method="inclusive")[-1]
    return report(label, {"seconds": end - start, "median_age": median(ages), "p95_age": p95, "load": load})


if __name__ == "__main__":
    main()
