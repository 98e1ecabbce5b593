"""Measures pipelines that each receive 50 records a second. Results are saved in .state/bench-steady."""

from __future__ import annotations

from pathlib import Path

from benchmarks.harness.runner import Parser, save
from benchmarks.replay import baseline
from benchmarks.steady.measurements import HOME, measure


def main() -> None:
    parser = Parser(__doc__, pipelines=20)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the length of every window")
    parser.add_argument("--baseline", help="a git revision to compare with")
    parser.add_argument("--output", type=Path, default=HOME / "results.json")
    options = parser.start()
    if options.scale < 0.01:
        parser.error("--scale must be at least 0.01.")
    checkout = baseline.export(options.baseline, HOME / "baseline", "steady") if options.baseline else None
    results = {"current": measure(options.pipelines, options.scale)}
    save(options.output, results)
    if checkout:
        print(f"With the code of {options.baseline}:", flush=True)
        arguments = f"--pipelines={options.pipelines}", f"--scale={options.scale}"
        results["baseline"] = baseline.run(checkout, "steady", *arguments)["current"]
        save(options.output, results)
        ratio = results["current"]["many"]["p95_age"] / results["baseline"]["many"]["p95_age"]
        print(f"The p95 age with {options.pipelines} pipelines is {ratio:.2f} times the baseline's (target: 0.33).")


if __name__ == "__main__":
    main()
