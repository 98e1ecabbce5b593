"""`make planted`: wrong versions of the protocol, one at a time, and which tests see each, and how soon.

A test that fails must pass without the bug, and part 1 runs the schedules on the untouched code first.
A bug that nothing finds fails the target: it is a hole in the tests.
`PART=2/3 make planted` runs one part of three, and resumes where it stopped. `PLANT=lease` selects bugs by name.
The first layer of tests that finds a bug ends its run; `EVERY_LAYER=1` runs the others too.
"""

from __future__ import annotations

import os
import sys
import time
from itertools import product
from typing import Any

from rich.console import Console
from rich.table import Table

from ratchet.dev.stack import CHECKOUT
from tests.proof.parts import Part, Results, wide_console
from tests.proof.planted.checkout import Copy, DoesNotFit
from tests.proof.planted.layers import ask, is_confirmed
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
    simulates = part.number == 1 and any("schedules" in plant.layers for plant in chosen)
    untouched = Plant(UNTOUCHED, (), ("schedules",) if simulates else ())
    every_layer = os.environ.get("EVERY_LAYER") == "1"
    started = time.monotonic()
    for plant in [untouched, *part.mine(chosen)]:
        # Try every layer briefly first: a layer that cannot see the bug takes minutes to say so.
        for brief, layer in product((False,) if plant is untouched else (True, False), plant.layers):
            known = [found for found in results if found["plant"] == plant.name]
            if not is_needed(layer, known, every_layer=every_layer):
                continue
            try:
                with copy.with_planted(plant):
                    answer = ask(copy, plant, layer, part.seed, brief=brief)
            except DoesNotFit as error:
                console.print(str(error), markup=False, soft_wrap=True)
                return 1
            if brief and not answer.caught_by:
                continue
            said = f"seen after {answer.seconds:.0f} s: {answer.caught_by}" if answer.caught_by else "nothing is seen"
            minutes = (time.monotonic() - started) / 60
            console.print(f"{minutes:5.1f} min: {plant.name}: {layer}: {said}", markup=False, soft_wrap=True)
            if plant is untouched and answer.caught_by:
                # Not written down: whoever starts this again begins with it again.
                return 1
            if answer.caught_by and layer != "schedules" and not is_confirmed(copy, answer.caught_by):
                console.print("That also fails without the bug, or is not a test.")
                return 1
            results.add(plant=plant.name, layer=layer, caught_by=answer.caught_by, seconds=answer.seconds)
    return _report(console, list(results))


def is_needed(layer: str, known: list[dict[str, Any]], *, every_layer: bool) -> bool:
    """Whether a layer must still run for a bug with these results."""
    if any(found["layer"] == layer for found in known):
        return False
    return every_layer or not any(found["caught_by"] for found in known)


def _report(console: Console, results: list[dict[str, Any]]) -> int:
    """A line for each mistake that any part has planted by now."""
    table = Table("mistake", "seen by", "after", "what failed")
    holes = []
    for plant in PLANTS:
        of = [found for found in results if found["plant"] == plant.name]
        seen = [found for found in of if found["caught_by"]]
        if {found["layer"] for found in of} == set(plant.layers) and not seen:
            holes.append(plant.name)
        for found in seen:
            first = plant.name if found is seen[0] else ""
            table.add_row(first, found["layer"], f"{found['seconds']:.0f} s", found["caught_by"])
    console.print(table)
    commits = sorted({(found["commit"], found["seed"], found["part"]) for found in results})
    console.print("parts: " + ", ".join(f"{part} of {commit}, seed {seed}" for commit, seed, part in commits))
    passed = sorted({found["layer"] for found in results if found["plant"] == UNTOUCHED})
    console.print(f"{UNTOUCHED} has passed: {', '.join(passed) or 'nothing yet; run part 1'}")
    done = len({found["plant"] for found in results} - {UNTOUCHED})
    console.print(f"{done} of {len(PLANTS)} mistakes were planted; seen by nothing: {', '.join(holes) or 'none'}")
    return 1 if holes else 0


if __name__ == "__main__":
    sys.exit(main())
