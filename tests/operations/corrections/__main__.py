"""Run random sequences of replays, Backfills and erasures, and compare their reports with the visible rows."""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context

from tests.operations.servers import started

from .sequences import CHECKS, STEPS, run_sequence
from .steps import COMPLETE, OUTCOMES

FULL_RUN = 1500
"""A run of at least this many steps must exercise every step and check."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.operations.corrections", description=__doc__)
    parser.add_argument("--seeds", type=int, nargs="+", default=range(1, 301))
    parser.add_argument("--steps", type=int, default=20)
    parser.add_argument("--jobs", type=int, default=2)
    options = parser.parse_args()
    outcomes, compared, failed, start = Counter(), Counter(), [], time.monotonic()
    with (
        started(mariadb=False, kafka=False) as servers,
        ProcessPoolExecutor(options.jobs, get_context("spawn"), gc.set_threshold, (50_000,)) as pool,
    ):
        for number, result in enumerate(pool.map(partial(run_sequence, servers, options.steps), options.seeds), 1):
            outcomes += result.outcomes
            compared += result.compared
            if result.failure:
                failed.append(str(result.seed))
                print(
                    f"{result}Repeat it with: {parser.prog} --steps {options.steps} --seeds {result.seed}\n", flush=True
                )
            if number % 10 == 0:
                print(f"{number} sequences in {time.monotonic() - start:.0f} s", flush=True)
    print(f"\n{'step or check':20}" + "".join(f"{outcome:>12}" for outcome in OUTCOMES))
    for step in STEPS:
        print(f"{step:20}" + "".join(f"{outcomes[step, outcome]:12,}" for outcome in OUTCOMES))
    for check in CHECKS:
        print(f"{check:20}{compared[check]:12,}")
    if unused := [name for name in (*STEPS, *CHECKS) if not (outcomes[name, COMPLETE] or compared[name])]:
        print(f"\nNever exercised: {'; '.join(unused)}")
    totals = f"{len(options.seeds)} sequences, {outcomes.total():,} steps, {time.monotonic() - start:.0f} s"
    print(f"\n{totals}; failed: {' '.join(failed) or 'none'}")
    return int(bool(failed or (unused and outcomes.total() >= FULL_RUN)))


if __name__ == "__main__":
    sys.exit(main())
