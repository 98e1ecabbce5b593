"""A pytest plugin: `--journal FILE` records the tests that pass on this source, and omits them from later runs.

A module that has changed is repeated whole.
An unfinished or failed one continues with the tests that have not passed.
If one of those fails, the omitted tests run again next time, because tests may depend on their order.
A retry of the release check also omits the tests that passed on earlier builds of this version, and counts them.
"""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Generator, Iterable
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from tests.durations import module_of
from tests.sidebyside import FAULTS, group_of, grouped

from .results import RETRY_VARIABLE, project_version, source_hash, write_entries

Entries = dict[str, dict[str, Any]]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--journal", type=Path, metavar="FILE", help="resume the run that this file records")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("journal"):
        config.pluginmanager.register(Journal(config.rootpath, path, getattr(config, "workerinput", None)))


def _unit_of(nodeid: str) -> str:
    """Return the name of the test's entry. Each fault test has its own, because the parts divide their modules."""
    return nodeid if group_of(nodeid) == FAULTS else module_of(nodeid)


class Journal:
    def __init__(self, root: Path, path: Path, worker: dict[str, Any] | None):
        self._root, self._path, self._is_worker = root, path.absolute(), worker is not None
        self._source, self._version = source_hash(root), project_version(root)
        self._earlier: Entries = worker["journal"] if worker else self._read()
        self._entries = dict(self._earlier)
        self._units: dict[str, list[str]] = {}
        self._digests: dict[str, str] = {}
        self._phases: dict[str, set[str]] = {}
        self._omitted = {
            test: outcome for entry in self._earlier.values() for test, outcome in entry.get("done", {}).items()
        }
        self._outcomes: dict[str, str] = dict(self._omitted)

    def _read(self) -> Entries:
        stored: Entries = json.loads(self._path.read_text()) if self._path.exists() else {}
        is_retry = bool(os.environ.get(RETRY_VARIABLE))
        return {
            unit: entry
            for unit, entry in stored.items()
            if entry["source"] == self._source or (is_retry and entry.get("version") == self._version)
            if (self._root / module_of(unit)).exists()
            if "done" not in entry or entry.get("module") == self._module_digest(unit)
        }

    def _module_digest(self, unit: str) -> str:
        return sha256((self._root / module_of(unit)).read_bytes()).hexdigest()[:12]

    def _collect(self, nodeids: Iterable[str]) -> None:
        self._units = grouped(sorted(nodeids), _unit_of)
        for unit, tests in self._units.items():
            content = (self._root / module_of(unit)).read_bytes() + json.dumps(tests).encode()
            self._digests[unit] = sha256(content).hexdigest()[:12]

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        # A worker that replaces a crashed one must collect the same tests.
        node.workerinput["journal"] = self._earlier

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._collect({*ids, *self._omitted})

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
        # The division into parts must see all tests.
        yield
        self._collect(item.nodeid for item in items)
        units = [unit for unit, digest in self._digests.items() if self._earlier.get(unit, {}).get("tests") == digest]
        done = {*self._omitted, *(test for unit in units for test in self._units[unit])}
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in done])
        items[:] = [item for item in items if item.nodeid not in done]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed and not self._is_worker:
            # pytest describes failures only at the end, which can be hours away.
            print(f"\nFAILED {report.nodeid}\n{report.longreprtext}", flush=True)
        phases = self._phases.setdefault(report.nodeid, set())
        if report.when == "call" or not report.passed:
            phases.add(report.outcome)
        if self._is_worker or report.when != "teardown" or not phases:
            return
        unit = _unit_of(report.nodeid)
        if "failed" in phases:
            for test in self._earlier.get(unit, {}).get("done", {}):
                self._outcomes.pop(test, None)
        else:
            self._outcomes[report.nodeid] = "skipped" if "skipped" in phases else "passed"
        self._record(unit)

    def _record(self, unit: str) -> None:
        done = {test: self._outcomes[test] for test in self._units[unit] if test in self._outcomes}
        earlier = self._earlier.get(unit, {})
        build = {"source": earlier["source"] if earlier.get("done") else self._source, "version": self._version}
        if len(done) == len(self._units[unit]):
            self._entries[unit] = {**build, "tests": self._digests[unit], **Counter(done.values())}
        else:
            self._entries[unit] = {**build, "module": self._module_digest(unit), "done": done}
        write_entries(self._path, self._entries)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        passed, skipped = (sum(entry.get(key, 0) for entry in self._entries.values()) for key in ("passed", "skipped"))
        earlier = sum(entry.get("passed", 0) for entry in self._entries.values() if entry["source"] != self._source)
        note = f", {earlier} passed on an earlier build" if earlier else ""
        terminalreporter.write_line(f"journal: {passed} passed, {skipped} skipped{note}")
