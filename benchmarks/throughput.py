"""`make bench-threads`: throughput with threads in place of Airflow, for profiling; see docs/performance.md."""

from __future__ import annotations

from dataclasses import asdict
from statistics import median
from typing import Any

from rich.table import Table

from benchmarks.harness.bench import HOME, Figures, Work, bench_parser, start_bench
from benchmarks.harness.runner import Results
from benchmarks.workloads.threaded import WORKS


def main() -> None:
    """Measure, print, and leave the figures in .state/bench/result.json."""
    parser = bench_parser(__doc__)
    parser.add_names("works", WORKS)
    options = parser.start()
    results = Results(HOME, options)
    with start_bench(options, (WORKS[name].servers for name in options.works)) as bench:
        results.data["notes"] = bench.notes
        for name in options.works:
            results.add(name, _judged(WORKS[name], WORKS[name].measure(bench)), bench.stack)
    results.show(_table(results.data))


def _judged(work: Work, figures: Figures) -> dict[str, Any]:
    """The figures of a work, their medians, and what its aims come to."""
    aims = [{**asdict(aim), "said": str(aim), **aim.evaluate(figures)} for aim in work.aims]
    medians = {name: median(of) for name, of in figures.items()}
    return {"title": work.title, "unit": work.unit, "figures": figures, "median": medians, "aims": aims}


def _table(result: dict[str, Any]) -> Table:
    """The figures of every contestant."""
    times = Table(title=f"{result['records']:,} records, {result['runs']} runs, {result['minutes']} minutes")
    for heading in ("work", "contestant", "unit", "each run", "median"):
        times.add_column(heading, justify="right" if heading == "median" else "left")
    for work in result["works"].values():
        for name, each in work["figures"].items():
            shown = [f"{figure:.{3 if work['unit'] == 's' else 0}f}" for figure in (*each, work["median"][name])]
            times.add_row(work["title"], name, work["unit"], " ".join(shown[:-1]), shown[-1])
    return times


if __name__ == "__main__":
    main()
