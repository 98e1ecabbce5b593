"""Measures pipelines that each receive 50 records a second. Results are saved in .state/bench-steady."""

from __future__ import annotations

import argparse
import json
import signal
from pathlib import Path

from benchmarks.replay import baseline
from benchmarks.steady.measurements import HOME, measure


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.steady", description=__doc__)
    parser.add_argument("--pipelines", type=int, default=20)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the length of every window")
    parser.add_argument("--baseline", help="a git revision to compare with")
    parser.add_argument("--output", type=Path, default=HOME / "results.json")
    options = parser.parse_args()
    if options.pipelines < 1 or options.scale < 0.01:
        parser.error("--pipelines must be at least 1, and --scale at least 0.01.")
    # Without this, SIGTERM would skip the stack's shutdown and leave Airflow's workers running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    checkout = baseline.export(options.baseline, HOME / "baseline", "steady") if options.baseline else None
    results = {"current": measure(options.pipelines, options.scale)}
    options.output.write_text(json.dumps(results, indent=2))
    if checkout:
        print(f"With the code of {options.baseline}:", flush=True)
        arguments = f"--pipelines={options.pipelines}", f"--scale={options.scale}"
        results["baseline"] = baseline.run(checkout, "steady", *arguments)["current"]
        options.output.write_text(json.dumps(results, indent=2))
        ratio = results["current"]["many"]["p95_age"] / results["baseline"]["many"]["p95_age"]
        print(f"The p95 age with {options.pipelines} pipelines is {ratio:.2f} times the baseline's (target: 0.33).")


if __name__ == "__main__":
    main()
