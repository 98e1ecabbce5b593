"""A pytest plugin: `--journal FILE` records each test's outcome, and omits the modules that have passed before.

A module is repeated whole, because its tests may depend on their order.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--journal", type=Path, metavar="FILE", help="resume the run that this file records")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("journal"):
        config.pluginmanager.register(Journal(path, getattr(config, "workerinput", None)))


def _read(path: Path) -> dict[str, str]:
    outcomes: dict[str, str] = {}
    for line in path.read_text().splitlines() if path.exists() else ():
        # A crash can leave half a line.
        with suppress(ValueError):
            outcomes |= json.loads(line)
    return outcomes


class Journal:
    def __init__(self, path: Path, worker: dict[str, Any] | None):
        self._path, self._is_worker = path, worker is not None
        self._earlier: dict[str, str] = worker["journal"] if worker else _read(path)
        self._phases: dict[str, set[str]] = {}

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        # A worker that replaces a crashed one must collect the same tests.
        node.workerinput["journal"] = self._earlier

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
        # The division into parts must see all tests.
        yield
        pending = {item.path for item in items if self._earlier.get(item.nodeid, "failed") == "failed"}
        config.hook.pytest_deselected(items=[item for item in items if item.path not in pending])
        items[:] = [item for item in items if item.path in pending]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        phases = self._phases.setdefault(report.nodeid, set())
        phases.add(report.outcome)
        if not self._is_worker and (report.failed or report.when == "teardown"):
            outcome = next(each for each in ("failed", "skipped", "passed") if each in phases)
            with self._path.open("a") as file:
                file.write("\n" + json.dumps({report.nodeid: outcome}))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        counts = Counter(_read(self._path).values())
        terminalreporter.write_line(f"journal: {counts['passed']} passed, {counts['skipped']} skipped")
