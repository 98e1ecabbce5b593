"""`make faults`: every point is derived, then killed before and after, and the pipelines have to finish by themselves.

`SEED=7 PART=2/4 make faults` does one part of four; without PART all is one part. A part stops after MINUTES
and resumes when it is run again. `POINT="after commit: …"` kills at that one point alone.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import sys
import time
from pathlib import Path
from random import Random

from rich.console import Console

from ratchet.dev.stack import CHECKOUT
from tests.proof.parts import Part, wide_console

from .catalogue import Catalogue, derive
from .field import field
from .killing import Agenda, Killing
from .points import Point
from .report import Report
from .results import Result, Results

STATE = CHECKOUT / ".state" / "points"
SECONDS = float(os.environ.get("MINUTES") or 38) * 60
"""After these, no trial is begun; the time to derive the catalogue does not count."""


def main() -> int:
    """The exit status: 1 if something is lost, doubled, unfinished, written past the hook, or never reached."""
    console = wide_console()
    part = Part.asked()
    results = Results(part)
    listed = STATE / f"catalogue-{results.commit}.json"
    with (STATE / "derive.lock").open("w") as lock:
        # Of two parts that are started together one derives for both.
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not listed.exists() and not _derive(listed, console):
            return 1
    catalogue = Catalogue.load(listed)
    todo = _chosen(catalogue, os.environ.get("POINT")) or part.mine(catalogue.shuffled(part.seed))
    left = [p for p in todo if os.environ.get("POINT") or p not in results.done()]
    console.print(f"{len(catalogue.reached)} points and sides, {len(todo)} in this part, {len(left)} to be killed")
    if left:
        _kill(catalogue, results, part, left, time.monotonic() + SECONDS, console)
    report = Report(catalogue, results)
    report.show(console)
    saved = STATE / f"report-{results.commit}-{part.seed}.json"
    report.save(saved)
    missed = [p for p in todo if p in set(report.open)]
    for point in missed:
        console.print(f"nobody was killed {point}", markup=False)
    console.print(f"{len(report.open)} of all parts are open; the report is {saved}")
    return 1 if report.bad or missed else 0


def _chosen(catalogue: Catalogue, said: str | None) -> list[Point]:
    if not said:
        return []
    side, _, name = said.partition(" ")
    if (point := Point(name, side)) not in catalogue.reached:
        sys.exit(f"POINT={said!r}: there is no such point; write 'before …' or 'after …' as the report has it")
    return [point]


def _derive(listed: Path, console: Console) -> bool:
    """Let everything run once, and write down the catalogue unless something was written past the hook."""
    with field(_fresh("derive"), traced=True) as traced:
        derived = derive(traced, console.print)
    for said in derived.unseen:
        console.print(f"written past the hook by {said.application}: {said.statement}", markup=False)
    for group, count in derived.groups.items():
        console.print(f"offsets of consumer group {group} were set {count} times past the hook")
    for fault in derived.faults:
        console.print(f"with nobody killed: {fault}", markup=False)
    if derived.unseen or derived.groups or derived.faults:
        return False
    derived.catalogue.save(listed)
    return True


def _kill(
    catalogue: Catalogue, results: Results, part: Part, left: list[Point], deadline: float, console: Console
) -> None:
    """Start new servers as long as points are left: some are passed only in a pipeline's first run."""
    started, agenda = time.monotonic(), Agenda(catalogue, list(left), Random(part.seed))
    agenda.resume(results)
    bad: list[Result] = []

    def tell(found: list[Result]) -> None:
        killed = [result for result in found if result.fired]
        bad.extend(result for result in found if result.is_bad)
        minutes = (time.monotonic() - started) / 60
        slowest = max((r.seconds or 0 for r in killed), default=0)
        said = found[0].state if found[0].is_bad else f"{len(killed)} killed, all whole again after {slowest:.0f} s"
        where = f"{found[0].line} {found[0].scenario}"
        console.print(f"{minutes:5.1f} min, {len(agenda.todo):4} to go: {where}: {said}", markup=False)

    # After a failure the servers' files are kept for inspection.
    while not agenda.is_done() and not bad and time.monotonic() < deadline:
        with field(_fresh(f"{part.number}-of-{part.of}")) as grounds:
            Killing(grounds, agenda, results).run(tell, deadline)


def _fresh(name: str) -> Path:
    """A directory for servers that start anew; what the last ones have left is looked at until then."""
    home = STATE / f"servers-{name}"
    shutil.rmtree(home, ignore_errors=True)
    home.mkdir()
    return home


if __name__ == "__main__":
    sys.exit(main())
