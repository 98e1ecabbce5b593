"""Run random sequences of operator commands, and compare all data with the oracle after each step."""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from functools import partial
from multiprocessing import get_context

from .choices import INTERRUPTIBLE, STEPS
from .deployment import label
from .dry_runs import dry_run_commands
from .interruptions import EVENTS
from .kept_choices import CHECKS, KEPT_STEPS
from .machine import APPLIED, OUTCOMES, Result, has_options, keeps_records, run_sequence
from .options import OPTION_CHECKS, ROUTE_STEPS
from .servers import Servers, started
from .specs import COMMITTERS, DESTINATIONS, DIRECT, SINKS

FULL_RUN = 3000
"""A run of at least this many steps must exercise every step and store."""
GAPS = "added", "voided", "accepted_loss", "wrong sink", "backlog", "detached", "skipped", "lost_files", "unknown"


def report(results: list[Result], servers: Servers) -> list[str]:
    """Print the statistics, and return the steps that never took effect and the stores that never had rows."""
    outcomes = sum((result.outcomes for result in results), Counter())
    compared = sum((result.compared for result in results), Counter())
    keeps = any(keeps_records(result.seed) for result in results)
    options = any(has_options(result.seed) for result in results)
    steps = (KEPT_STEPS if keeps else STEPS) | (ROUTE_STEPS if options else {})
    print(f"\n{'step':34}" + "".join(f"{outcome:>13}" for outcome in OUTCOMES))
    for step in steps:
        print(f"{step:34}" + "".join(f"{outcomes[step, outcome]:13,}" for outcome in OUTCOMES))
    available = {name: kind for name, kind in DESTINATIONS.items() if getattr(servers, kind.store.server)}
    uses = sorted({label(sink, name) for name, kind in available.items() for sink in kind.sinks})
    stores = [*(kind for kind in SINKS if kind != DIRECT), "dead letters", *COMMITTERS, *uses]
    stores += ["documents and lookups", "undeclared fields", "vanished fields", "releases with other columns"]
    stores += ["stopped replays", "recommendations", "previewed rows", *dry_run_commands()]
    stores += ["accept-loss --gap --dry-run", *(f"gap: {cause}" for cause in GAPS)]
    stores += [*(f"interrupted {step}" for step in INTERRUPTIBLE), *(f"interrupted by {event}" for event in EVENTS)]
    stores += ["closings", "incomplete closings", "restatements", "restatements of destinations"]
    stores += ["restatements after a restore", *(CHECKS if keeps else ()), *(OPTION_CHECKS if options else ())]
    print(f"\n{'store or check':30}comparisons with rows")
    for store in stores:
        print(f"{store:38}{compared[store]:13,}")
    return [step for step in steps if not outcomes[step, APPLIED]] + [store for store in stores if not compared[store]]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.operations", description=__doc__)
    parser.add_argument("--sequences", type=int, default=300)
    parser.add_argument("--steps", type=int, default=30)
    parser.add_argument("--seed", type=int, default=1, help="the first sequence's seed; the others count up from it")
    parser.add_argument("--seeds", type=int, nargs="+", help="run exactly these sequences")
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--without", nargs="+", choices=("mariadb", "kafka"), default=[], help="servers to leave out")
    parser.add_argument("--exit-first", action="store_true", help="stop at the first failing sequence")
    parser.add_argument("--verbose", action="store_true", help="also print the sequences that pass")
    parser.add_argument(
        "--into",
        choices=[name for name, kind in DESTINATIONS.items() if DIRECT in kind.sinks],
        help="begin with this direct sink",
    )
    options = parser.parse_args()
    seeds = options.seeds or range(options.seed, options.seed + options.sequences)
    results, start = [], time.monotonic()
    without = f" --without {' '.join(options.without)}" if options.without else ""
    into = f" --into {options.into!r}" if options.into else ""
    first = (DIRECT, options.into) if options.into else None
    with (
        started(mariadb="mariadb" not in options.without, kafka="kafka" not in options.without) as servers,
        ProcessPoolExecutor(options.jobs, get_context("spawn"), gc.set_threshold, (50_000,)) as pool,
    ):
        run = partial(run_sequence, servers, options.steps, first=first)
        futures = [pool.submit(run, seed) for seed in seeds if options.jobs > 1]
        for result in (each.result() for each in as_completed(futures)) if futures else map(run, seeds):
            results.append(result)
            if result.failure:
                command = f"{parser.prog} --steps {options.steps} --seeds {result.seed}{without}{into}"
                print(f"{result}Repeat it with: {command}\n", flush=True)
                if options.exit_first:
                    pool.shutdown(cancel_futures=True)
                    return 1
            elif options.verbose:
                print(f"{result}\n", flush=True)
            if len(results) % 10 == 0:
                print(f"{len(results)} sequences in {time.monotonic() - start:.0f} s", flush=True)
    if unused := report(results, servers):
        print(f"\nNever exercised: {'; '.join(unused)}")
    failed = " ".join(map(str, sorted(result.seed for result in results if result.failure)))
    steps = sum(result.outcomes.total() for result in results)
    print(f"\n{len(results)} sequences, {steps:,} steps, {time.monotonic() - start:.0f} s; failed: {failed or 'none'}")
    return int(bool(failed or (unused and steps >= FULL_RUN)))


if __name__ == "__main__":
    sys.exit(main())
