"""The table of results, for the terminal and the manual."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from .checks import Checks, Step
from .results import Result, Results

PAGE, START, END = "docs/testing.md", "<!-- make release-check writes this table. -->", "<!-- End of the table. -->"


def recorded(check: str, steps: list[Step], results: Results) -> dict[str, Result]:
    """Return a check's results by step name. A result of another command does not count."""
    pairs = ((step, results.get(f"{check}/{step.name}")) for step in steps)
    return {step.name: result for step, result in pairs if result and result.command == step.command}


def problem(check: str, steps: list[Step], results: Results) -> str | None:
    """Return why a check has not passed, or None if it has."""
    done = recorded(check, steps, results)
    if failed := [name for name, result in done.items() if result.failed]:
        return f"**Failed** in step {', '.join(failed)}"
    if (passed := sum(result.passed for result in done.values())) < len(steps):
        return f"Incomplete, {passed} of {len(steps)} steps" if done else "Not run"
    if unexercised := set.intersection(*(set(result.unexercised) for result in done.values())):
        return f"**Failed** to exercise {', '.join(sorted(unexercised))}"
    return None


def render(checks: Checks, results: Results, source: str, version: str) -> str:
    """Return the table, after a sentence that says which code its results describe."""
    done = {check: list(recorded(check, steps, results).values()) for check, steps in checks.items()}
    rows = [["Check", "Extent", "Result"], ["---"] * 3]
    for check, steps in checks.items():
        figures = sum((Counter(result.figures) for result in done[check]), Counter[str]())
        extent = ", ".join(f"{number:,} {label}" for label, number in figures.items())
        rows.append([f"`{check}`", extent, problem(check, steps, results) or "Passed"])
    return "\n".join([_origin(done, source, version), "", *(f"| {' | '.join(row)} |" for row in rows)])


def _origin(done: dict[str, list[Result]], source: str, version: str) -> str:
    earlier = [f"`{check}`" for check, steps in done.items() if any(result.source != source for result in steps)]
    note = f", and those of {', '.join(earlier)} from an earlier build of it" if earlier else ""
    return f"These results are from version {version}{note}."


def publish(root: Path, table: str) -> None:
    """Replace the table in the manual."""
    page, pattern = root / PAGE, f"(?s){re.escape(START)}.*{re.escape(END)}"
    text, count = re.subn(pattern, lambda _: f"{START}\n\n{table}\n\n{END}", page.read_text())
    if not count:
        raise SystemExit(f"{PAGE} has no place for the table. Restore the lines {START} and {END}")
    page.write_text(text)
