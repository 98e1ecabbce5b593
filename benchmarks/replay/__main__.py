"""Measures replays through Airflow, from the request to the last commit. Results are saved in .state/bench-replay."""

from __future__ import annotations

import argparse
import json
import signal
from pathlib import Path

from benchmarks.backlog import PARTITIONS
from benchmarks.replay import baseline
from benchmarks.replay.measurements import HOME, measure_large, measure_small

MAX_SLOWDOWN, MIN_SPEEDUP = 2, 3


def main() -> None:
    options = _parse_arguments()
    # Without this, SIGTERM would skip the stack's shutdown and leave Airflow's workers running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if options.part == "large":
        seconds = measure_large(options.records)
        for name in ("backfill", "replay"):
            ratio = seconds[name] / seconds["load"]
            print(f"The {name} takes {ratio:.2f} times as long as the load (target: at most {MAX_SLOWDOWN}).")
    else:
        checkout = baseline.export(options.baseline, HOME / "baseline") if options.baseline else None
        seconds = {"replay": measure_small(options.transactions)}
        if checkout:
            print(f"With the code of {options.baseline}:", flush=True)
            seconds["baseline"] = baseline.measure_small(checkout, options.transactions)
            ratio = seconds["baseline"] / seconds["replay"]
            print(f"The replay is {ratio:.2f} times as fast as at {options.baseline} (target: at least {MIN_SPEEDUP}).")
    output = Path(options.output or HOME / f"{options.part}.json")
    output.write_text(json.dumps({**vars(options), "seconds": seconds}, indent=2))


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.replay", description=__doc__)
    parser.add_argument("--output", help="another file for the results")
    parts = parser.add_subparsers(dest="part", required=True)
    large = parts.add_parser("large", help="compare a Backfill and `ratchet replay` with the first load")
    large.add_argument("--records", type=int, default=8_000_000)
    small = parts.add_parser("small", help="replay many small transactions")
    small.add_argument("--transactions", type=int, default=200)
    small.add_argument("--baseline", help="a git revision to compare with")
    options = parser.parse_args()
    if options.part == "large" and options.records < PARTITIONS:
        parser.error(f"--records must be at least {PARTITIONS}.")
    if options.part == "small" and options.transactions < 1:
        parser.error("--transactions must be at least 1.")
    return options


if __name__ == "__main__":
    main()
