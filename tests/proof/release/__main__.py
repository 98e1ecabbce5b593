"""Run the checks for a release, continuing where the last run on this source stopped, and print their results."""

from __future__ import annotations

import argparse
import fcntl
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

from . import runner, table
from .checks import CHECKS, Checks
from .results import load, project_version, source_hash

INTERRUPTED = 130


def main(root: Path, checks: Checks, arguments: Sequence[str]) -> int:
    """Return 0 if every check has passed, which for those that were not selected may be on an earlier build."""
    parser = argparse.ArgumentParser(prog="make release-check", description=__doc__)
    parser.add_argument("--checks", default=",".join(checks), help="the checks to run, separated by commas")
    parser.add_argument("--retry", action="store_true", help="repeat what failed, and keep what passed on this version")
    parser.add_argument("--table", action="store_true", help="only update and print the table")
    options = parser.parse_args(arguments)
    names = options.checks.split(",")
    if unknown := [name for name in names if name not in checks]:
        parser.error(f"there is no check {unknown[0]!r}. Choose from {', '.join(checks)}.")
    try:
        if not options.table:
            _run_exclusively(root, {name: checks[name] for name in names}, options.retry)
    except KeyboardInterrupt:
        _report(root, checks)
        print("Interrupted. Repeat the command to continue.")
        return INTERRUPTED
    return _report(root, checks)


def _run_exclusively(root: Path, checks: Checks, retry: bool) -> None:
    (root / runner.STATE).mkdir(parents=True, exist_ok=True)
    with (root / runner.STATE / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit("Another release check is running in this checkout. Use TABLE=1 to see its results so far.")
        runner.run(root, checks, retry=retry)


def _report(root: Path, checks: Checks) -> int:
    results, source = load(root), source_hash(root)
    text = table.render(checks, results, source, project_version(root))
    print(f"\nThe source hash is {source}.\n\n{text}\n")
    failed = [
        (check, name, result)
        for check, steps in checks.items()
        for name, result in table.recorded(check, steps, results).items()
        if result.failed
    ]
    for check, name, result in failed:
        log = runner.log_of(result.source, check, name, result.failed_attempts)
        print(f"{check}/{name} failed; see {log}", *result.failures, sep="\n  ")
    if failed:
        print("Correct the causes, and then run `make release-check RETRY=1`.")
    table.publish(root, text)
    return int(any(table.problem(check, steps, results) for check, steps in checks.items()))


if __name__ == "__main__":
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    sys.exit(main(Path(__file__).resolve().parents[3], CHECKS, sys.argv[1:]))
