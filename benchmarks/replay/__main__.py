"""Measures replays through Airflow, from the request to the last commit. Results are saved in .state/bench-replay."""

from __future__ import annotations

import argparse
from pathlib import Path

from benchmarks.backlog import PARTITIONS
from benchmarks.harness.runner import Parser, save
from benchmarks.replay import baseline, measurements
from benchmarks.replay.deployment import HOME, Deployment

TARGETS = {
    "large": ("replay", "load", "at most 1.7"),
    "kept": ("replay", "load", "at most 1.7"),
    "upsert": ("replay CPU", "load CPU", "at most 1.8"),
    "small": ("baseline", "replay", "at least 2"),
    "batches": ("baseline", "replay", "at least 10"),
    "batches_first": ("baseline", "replay", "at least 10"),
    "batches_frame": ("baseline", "replay", "at least 10"),
    "history": ("long", "short", "at most 12"),
    "day": ("day", "tenth", "at most 12"),
    "preview": ("preview CPU", "replay CPU", "at most 0.5"),
    "preview_sql": ("preview CPU", "replay CPU", "at most 0.5"),
    "day_append": ("day", "whole", "at most 0.5"),
    "day_upsert": ("day", "whole", "at most 1.2"),
    "day_accumulate": ("day", "whole", "at most 1.2"),
    "erasure": ("erasure", "limit", "at most 1"),
}
"""The two figures that each work compares, and the target for their ratio."""
_BATCHES = "batches", "batches_first", "batches_frame"
WITH_BASELINE = frozenset({*_BATCHES, "large", "kept", "upsert", "small"})
_SELF_WARMING = frozenset({*_BATCHES, "small", "day", "preview", "preview_sql"})
"""The works that need no large load to warm the servers."""


def main() -> None:
    options = _parse_arguments()
    checkout = baseline.export(options.baseline, HOME / "baseline") if options.baseline else None
    deployment, results = Deployment(is_dated=options.dated), dict[str, dict[str, float]]()

    def record(work: str, seconds: dict[str, float]) -> None:
        results[work] = seconds
        save(Path(options.output or HOME / f"{'-'.join(options.works)}.json"), {**vars(options), "seconds": results})
        first, second, target = TARGETS[work]
        if first in seconds:
            figures = f"{first} {seconds[first]:.1f} s / {second} {seconds[second]:.1f} s"
            print(f"RESULT {work}: {figures} = {seconds[first] / seconds[second]:.2f} (target: {target})", flush=True)

    # `small` warms the servers with its own load. It goes first, so that they are no warmer than the baseline's.
    works = sorted(dict.fromkeys(options.works), key=lambda work: work != "small")
    measures = {work: _prepare(deployment, work, options) for work in works}
    warm_up = None if _SELF_WARMING.issuperset(works) else measurements.warmup(deployment, options.records)
    with deployment.running():
        for work, measure in measures.items():
            if warm_up and work != "small":
                warm_up()
                warm_up = None
            record(work, measure())
    if checkout:
        print(f"With the code of {options.baseline}:", flush=True)
        arguments = [
            f"--{name}={getattr(options, name)}" for name in ("records", "keys", "transactions", "day", "runs")
        ]
        arguments += [*(work for work in works if work in WITH_BASELINE), *["--dated"] * options.dated]
        for work, earlier in baseline.run(checkout, "replay", *arguments)["seconds"].items():
            record(work, results[work] | {"baseline": earlier["replay"], "baseline lock": earlier["replay lock"]})
            for figure in ("replay", "replay CPU", "replay lock"):
                print(f"RESULT {work}: {figure} {results[work][figure]:.2f} s, baseline {earlier[figure]:.2f} s")


def _prepare(deployment: Deployment, work: str, options: argparse.Namespace) -> measurements.Measure:
    if work == "small":
        return measurements.small(deployment, options.transactions, options.runs)
    if work in _BATCHES:
        return measurements.batches(deployment, work, options.day)
    if work == "history":
        return measurements.growth(deployment, "accumulate", ("short", "long"), options.transactions)
    if work == "day":
        return measurements.growth(deployment, "append", ("tenth", "day"), -(-options.day // measurements.GROWTH))
    if work.startswith("preview"):
        return measurements.preview(deployment, work, options.previewed, options.runs)
    if work == "erasure":
        return measurements.erasure(deployment, options.runs)
    records = options.keys if work.endswith("upsert") else options.records
    if work.startswith("day_"):
        return measurements.one_day(deployment, work.removeprefix("day_"), records, options.runs)
    return measurements.against_load(deployment, work, records, options.runs)


def _parse_arguments() -> argparse.Namespace:
    parser = Parser(__doc__)
    parser.add_argument("works", nargs="+", choices=list(TARGETS), help="see docs/performance.md")
    parser.add_count("records", 8_000_000, "the size of large, kept, day_append and day_accumulate", minimum=PARTITIONS)
    parser.add_count("keys", 2_000_000, "the size of upsert and day_upsert", minimum=PARTITIONS)
    parser.add_count("transactions", 200, "the size of small, and of the short history")
    parser.add_count("day", 5_000, "the transactions of day and batches")
    parser.add_count("previewed", 500, "the transactions of preview and preview_sql")
    parser.add_count("runs", 3, "the runs behind each median; history and day run once")
    parser.add_argument("--baseline", help="a git revision to compare the replays with")
    parser.add_argument("--dated", action="store_true", help="add a timestamp column, whose dates replays report")
    parser.add_argument("--output", help="another file for the results")
    options = parser.start()
    if options.baseline and WITH_BASELINE.isdisjoint(options.works):
        parser.error(f"--baseline does not apply to {options.works[0]}.")
    return options


if __name__ == "__main__":
    main()
