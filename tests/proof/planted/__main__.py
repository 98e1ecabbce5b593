"""`make planted`: wrong versions of the protocol, one at a time, and which tests see each, and how soon.

Each bug's tests in found_by.toml run first. Bugs that they miss get their whole layers after all others are done.
A failure counts only if the same test, or the same lot of schedules, passes without the bug.
A bug that nothing finds fails the target: it is a hole in the tests.
`PART=2/3 make planted` runs one part of three, and resumes where it stopped. `PLANT=lease` selects bugs by name.
The first layer of tests that finds a bug ends its run; `EVERY_LAYER=1` runs the others too.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterable
from dataclasses import asdict
from typing import Any

from rich.console import Console
from rich.table import Table

from ratchet.dev.stack import CHECKOUT
from tests.proof.parts import Part, Results, wide_console
from tests.proof.planted.checkout import Copy, DoesNotFit
from tests.proof.planted.layers import NAMED, ask, run_controls
from tests.proof.planted.plant import Plant
from tests.proof.planted.plants import PLANTS

UNTOUCHED = "the untouched code"


def main() -> int:
    """The exit status: 1 if a mistake is seen by nothing, or cannot be planted, or the untouched code fails."""
    console = wide_console()
    part = Part.asked()
    results = Results("planted", part)
    chosen = [plant for plant in PLANTS if os.environ.get("PLANT", "") in plant.name]
    copy = Copy(CHECKOUT / ".state" / "planted" / f"copy-{part.number}")
    every_layer = os.environ.get("EVERY_LAYER") == "1"
    started = time.monotonic()

    def log(message: str) -> None:
        console.print(f"{(time.monotonic() - started) / 60:5.1f} min: {message}", markup=False, soft_wrap=True)

    log(f"{len(part.mine(chosen))} bugs in this part")
    passed = search(copy, part.mine(chosen), results, log, every_layer=every_layer)
    return _report(console, list(results)) or int(not passed)


def search(
    copy: Copy, plants: list[Plant], results: Results, log: Callable[[str], None], *, every_layer: bool = False
) -> bool:
    """Record which tests find each bug. Return False if a bug could not be tested or the untouched code failed."""
    named = [(plant, NAMED) for plant in plants]
    fallback = [(plant, layer) for plant in plants for layer in plant.layers]
    for runs in (named, fallback):
        errors = []
        for plant, layer in runs:
            if not is_needed(layer, [row for row in results if row["plant"] == plant.name], every_layer=every_layer):
                continue
            try:
                # The named tests check the imports in their own process.
                with copy.with_planted(plant, check_imports=layer != NAMED):
                    answer = ask(copy, plant, layer, results.part.seed)
                if answer.caught_by and not answer.control:
                    raise DoesNotFit(f"{plant.name}: pytest failed outside a test: {answer.caught_by}")
            except DoesNotFit as error:
                log(f"ERROR: {error}")
                errors.append(error)
                continue
            outcome = f"found after {answer.seconds:.0f} s: {answer.caught_by}" if answer.caught_by else "NOT FOUND"
            log(f"{plant.name}: {layer}: {outcome}")
            results.add(plant=plant.name, layer=layer, **asdict(answer))
        if not _confirm(copy, plants, results, log) or errors:
            return False
    return True


def _confirm(copy: Copy, plants: list[Plant], results: Results, log: Callable[[str], None]) -> bool:
    """Run these bugs' outstanding controls on the untouched code, and return whether they pass."""
    pending = _controls(results, *(plant.name for plant in plants)) - _controls(results, UNTOUCHED)
    if pending:
        log(f"{UNTOUCHED}: running the tests that failed ({len(pending)})")
        if failure := run_controls(copy, pending):
            log(f"ERROR: {UNTOUCHED} also fails: {failure}")
            return False
        results.add(plant=UNTOUCHED, control=sorted(pending))
    return True


def _controls(results: Iterable[dict[str, Any]], *names: str) -> set[str]:
    """Return the controls that these bugs need or, for UNTOUCHED, those that have passed."""
    return {control for row in results if row["plant"] in names for control in row["control"]}


def is_needed(layer: str, known: list[dict[str, Any]], *, every_layer: bool) -> bool:
    """Whether a layer must still run for a bug with these results."""
    if any(found["layer"] == layer for found in known):
        return False
    return every_layer or not any(found["caught_by"] for found in known)


def _report(console: Console, results: list[dict[str, Any]]) -> int:
    """A line for each mistake that any part has planted by now."""
    table = Table("bug", "found by", "after", "failure")
    holes, confirmed, passed = [], 0, _controls(results, UNTOUCHED)
    for plant in PLANTS:
        of = [found for found in results if found["plant"] == plant.name]
        seen = [found for found in of if found["caught_by"]]
        if {found["layer"] for found in of} >= set(plant.layers) and not seen:
            holes.append(plant.name)
        seen = [found for found in seen if passed.issuperset(found["control"])]
        confirmed += bool(seen)
        for found in seen:
            first = plant.name if found is seen[0] else ""
            table.add_row(first, found["layer"], f"{found['seconds']:.0f} s", found["caught_by"])
    console.print(table)
    commits = sorted({(found["commit"], found["seed"], found["part"]) for found in results})
    console.print("parts: " + ", ".join(f"{part} of {commit}, seed {seed}" for commit, seed, part in commits))
    console.print(f"{confirmed} of {len(PLANTS)} bugs were found by tests that pass on {UNTOUCHED}")
    console.print(f"missed by every layer: {', '.join(holes) or 'none'}")
    return 1 if holes else 0


if __name__ == "__main__":
    sys.exit(main())
