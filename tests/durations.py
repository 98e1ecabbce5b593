"""Records how long each test takes to set up and to run, and summarizes the recordings.

Every pytest session adds its tests to `.state/durations.json`.
`python -m tests.durations` summarizes that file by module and tier in `tests/durations.json`, and prints a table.

PYTEST_DONT_REWRITE: sidebyside.py imports this module before pytest loads it as a plugin.
"""

from __future__ import annotations

import json
from collections import defaultdict
from functools import cache
from pathlib import Path

import pytest

from .tiers import ALL, QUICK, SLOW, TIERS

ROOT = Path(__file__).parents[1]
RECORDING = Path(".state", "durations.json")
SUMMARY = Path("tests", "durations.json")
UNRECORDED = {QUICK: 0.5, SLOW: 2.0, ALL: 10.0}
"""The seconds that are assumed for a test whose module has no recording in its tier."""

Recording = dict[str, tuple[str, float, float]]
"""The tier, the set-up and teardown seconds and the call seconds of each test."""
Summary = dict[str, dict[str, tuple[int, float, float]]]
"""For each module and tier, the number of tests and the sums of their set-up and call seconds."""


class Recorder:
    def __init__(self, path: Path):
        self._path = path
        self._phases: dict[str, dict[str, pytest.TestReport]] = defaultdict(dict)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._phases[report.nodeid][report.when] = report

    def pytest_sessionfinish(self) -> None:
        recording = _read(self._path)
        for nodeid, phases in self._phases.items():
            # A failure can take as long as its deadline, which says nothing about the test.
            if "teardown" in phases and not any(report.failed for report in phases.values()):
                setup = phases["setup"].duration + phases["teardown"].duration
                call = phases["call"].duration if "call" in phases else 0
                recording[nodeid] = dict(phases["setup"].user_properties)["tier"], round(setup, 3), round(call, 3)
        if self._phases:
            self._path.parent.mkdir(exist_ok=True)
            self._path.write_text(json.dumps(recording))


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config.rootpath / RECORDING))


def module_of(nodeid: str) -> str:
    return nodeid.partition("::")[0]


@cache
def stored_summary() -> Summary:
    return _read(ROOT / SUMMARY)


def expected_seconds(nodeid: str, tier: str) -> float:
    """Return the mean duration of the module's tests in this tier, including their set-up."""
    count, setup, call = stored_summary().get(module_of(nodeid), {}).get(tier, (1, 0, UNRECORDED[tier]))
    return (setup + call) / count


def summarize(recording: Recording) -> Summary:
    summary: Summary = defaultdict(dict)
    for nodeid, (tier, setup, call) in recording.items():
        count, setups, calls = summary[module_of(nodeid)].get(tier, (0, 0, 0))
        summary[module_of(nodeid)][tier] = count + 1, setups + setup, calls + call
    return summary


def update_summary(root: Path) -> Summary:
    """Replace the summary's entries with the recorded ones, and remove those of deleted modules."""
    summary = _read(root / SUMMARY)
    for module, tiers in summarize(_read(root / RECORDING)).items():
        rounded = {tier: (count, round(setup, 1), round(call, 1)) for tier, (count, setup, call) in tiers.items()}
        summary[module] = summary.get(module, {}) | rounded
    summary = {module: summary[module] for module in sorted(summary) if (root / module).exists()}
    lines = (f"{json.dumps(module)}: {json.dumps(tiers, sort_keys=True)}" for module, tiers in summary.items())
    (root / SUMMARY).write_text("{\n" + ",\n".join(lines) + "\n}\n")
    return summary


def print_table(summary: Summary) -> None:
    print(f"{'Tier':<7}{'Folder':<20}{'Tests':>7}{'Set-up minutes':>16}{'Call minutes':>14}")
    for tier in TIERS:
        folders = defaultdict(list)
        for module, tiers in summary.items():
            if tier in tiers:
                folders[Path(module).parent.parts[:2][-1]].append(tiers[tier])
        folders["total"] = [entry for entries in folders.values() for entry in entries]
        for folder, entries in folders.items():
            count, setup, call = (sum(entry[column] for entry in entries) for column in range(3))
            print(f"{tier:<7}{folder:<20}{count:>7}{setup / 60:>16.1f}{call / 60:>14.1f}")


def _read(path: Path) -> dict:
    try:
        return json.loads(path.read_text())
    except (FileNotFoundError, ValueError):
        return {}


if __name__ == "__main__":
    print_table(update_summary(ROOT))
