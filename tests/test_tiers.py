"""What each tier must cover, the recording of durations, and the parts of `make test-all`."""

from __future__ import annotations

import json
import subprocess
import sys
from argparse import ArgumentTypeError
from collections import Counter
from pathlib import Path

import pytest

from .durations import RECORDING, SUMMARY, module_of, update_summary
from .sidebyside import ACCEPTANCE, FAULTS, SHARES, expected_durations, group_of, parse_part, split
from .tiers import ALL, COLLECTED, QUICK, SLOW, tier_of

TESTS = Path(__file__).parent
RECOMMENDED_PARTS = 6
MARKED_TESTS = """
import time

import pytest

@pytest.fixture
def server():
    time.sleep(0.2)

def test_plain(server): ...

@pytest.mark.slow
def test_slow():
    time.sleep(0.1)

@pytest.mark.slow
@pytest.mark.all
def test_both(): ...

@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize("n", [pytest.param(0, marks=pytest.mark.all), 1, 2])
def test_case(n): ...

@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("n", [0, 1])
def test_later_case(n): ...
"""


@pytest.fixture
def suite(pytestconfig: pytest.Config) -> list[pytest.Item]:
    if [Path(argument).resolve() for argument in pytestconfig.args] != [TESTS.resolve()]:
        pytest.skip("needs the whole suite collected: pytest tests -k test_tiers")
    return pytestconfig.stash[COLLECTED]


@pytest.fixture
def quick(suite: list[pytest.Item]) -> list[pytest.Item]:
    return [item for item in suite if tier_of(item) == QUICK]


@pytest.fixture
def seconds(suite: list[pytest.Item]) -> dict[str, float]:
    return expected_durations(suite)


def invariants(items: list[pytest.Item]) -> set[str]:
    return {name for item in items for marker in item.iter_markers("invariant") for name in marker.args}


def test_quick_tier_covers_every_invariant(suite, quick):
    assert invariants(quick) == invariants(suite) != set()


def test_quick_tier_runs_dags_in_airflow(quick):
    modules = {module_of(item.nodeid) for item in quick if "whole" in item.fixturenames}
    assert {f"{ACCEPTANCE}/test_runs.py", f"{ACCEPTANCE}/test_backfills.py"} <= modules


def test_quick_tier_has_every_conformance_suite_that_ci_runs(suite, quick):
    """These classes cover every format, sink and destination."""

    def suites(items):
        return {item.cls for item in items if item.cls and any("conformance" in c.__module__ for c in item.cls.__mro__)}

    assert suites(quick) == suites(item for item in suite if tier_of(item) != ALL) != set()


@pytest.mark.parametrize(
    "prefix",
    [
        "acceptance/test_tutorial.py::test_readme_backfill",
        "page/test_access.py::",
        "ledger/scaling/test_growth.py::test_small_transactions",
    ],
)
def test_ci_runs_the_readme_access_and_growth_tests(suite, prefix):
    tiers = {tier_of(item) for item in suite if item.nodeid.startswith(f"tests/{prefix}")}
    assert tiers and ALL not in tiers


def test_markers_select_tiers_and_durations_are_recorded(tmp_path, monkeypatch):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n slow\n all\n")
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_marked.py").write_text(MARKED_TESTS)
    (tmp_path / SUMMARY).write_text('{"tests/test_deleted.py": {"quick": [1, 0, 1]}}')
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)

    def run(selection):
        command = [sys.executable, "-m", "pytest", "-p", "tests.tiers", "-p", "tests.durations", "-m", selection]
        subprocess.run([*command, tmp_path], cwd=TESTS.parent, check=True, capture_output=True)
        recording = json.loads((tmp_path / RECORDING).read_text())
        return {nodeid.partition("::test_")[2]: tier for nodeid, (tier, _, _) in recording.items()}

    quick = dict.fromkeys(["plain", "case[1]"], QUICK)
    assert run("not slow and not all") == quick
    assert run("slow and not all") == quick | dict.fromkeys(["slow", "case[2]", "later_case[0]"], SLOW)

    summary = update_summary(tmp_path)
    assert list(summary) == list(json.loads((tmp_path / SUMMARY).read_text())) == ["tests/test_marked.py"]
    (quick_count, setup, _), (slow_count, _, call) = (summary["tests/test_marked.py"][tier] for tier in (QUICK, SLOW))
    assert (quick_count, slow_count) == (2, 3)
    assert setup >= 0.2 and call >= 0.1


@pytest.mark.parametrize("count", [1, 2, RECOMMENDED_PARTS, 50])
def test_parts_are_disjoint_complete_and_deterministic(seconds, count):
    parts = split(seconds, count)
    assert len(parts) == count
    assert sorted(nodeid for part in parts for nodeid in part) == sorted(seconds)
    assert split(dict(reversed(seconds.items())), count) == parts


def test_parts_are_balanced(seconds):
    costs = [sum(seconds[nodeid] for nodeid in part) for part in split(seconds, RECOMMENDED_PARTS)]
    assert max(costs) < 1.1 * min(costs)


def test_parts_keep_modules_and_shared_servers_together(seconds):
    parts = split(seconds, RECOMMENDED_PARTS)
    groups = Counter(group for part in parts for group in set(map(group_of, part)))
    assert {group: count for group, count in groups.items() if count > 1} == {FAULTS: RECOMMENDED_PARTS, **SHARES}
    modules = Counter(module for part in parts for module in set(map(module_of, part)))
    assert {group_of(module) for module, count in modules.items() if count > 1} == {FAULTS}


@pytest.mark.parametrize("text", ["", "1", "0/3", "4/3", "1/0", "-1/3", "a/b", "1/2/3"])
def test_invalid_part_is_refused(text):
    with pytest.raises(ArgumentTypeError, match="Write i/n"):
        parse_part(text)
