"""The table of results, for the terminal and the manual."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from .checks import Checks, Step
from .results import Result, Results

PAGE, START, END = "docs/proof.md", "<!-- make release-check writes this table. -->", "<!-- End of the table. -->"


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


def render(checks: Checks, results: Results, source: str) -> str:
    rows = [["Check", "Result", "Extent", "Source hash", "Minutes"], ["---"] * 5]
    for check, steps in checks.items():
        done = recorded(check, steps, results).values()
        retries = sum(result.failed_attempts for result in done)
        passed = f"Passed after {retries} failed attempt{'s' * (retries > 1)}" if retries else "Passed"
        figures = sum((Counter(result.figures) for result in done), Counter[str]())
        sources = {each.source: "" if each.source == source else f" (**older**, at {each.commit})" for each in done}
        rows.append(
            [
                f"`{check}`",
                problem(check, steps, results) or passed,
                ", ".join(f"{number:,} {label}" for label, number in figures.items()),
                ", ".join(name + note for name, note in sources.items()),
                str(round(sum(result.seconds for result in done) / 60)) if done else "",
            ]
        )
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def publish(root: Path, table: str) -> None:
    """Replace the table in the manual."""
    page, pattern = root / PAGE, f"(?s){re.escape(START)}.*{re.escape(END)}"
    text, count = re.subn(pattern, lambda _: f"{START}\n\n{table}\n\n{END}", page.read_text())
    if not count:
        raise SystemExit(f"{PAGE} has no place for the table. Restore the lines {START} and {END}")
    page.write_text(text)
