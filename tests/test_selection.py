"""`make test` covers every invariant, and the parts of `make test-all` cover every test once."""

from __future__ import annotations

import subprocess
import sys
from argparse import ArgumentTypeError
from collections import Counter
from pathlib import Path

import pytest

from .selection import COLLECTED, entries_of, match, quick_tests
from .sidebyside import ACCEPTANCE, FAULTS, SECONDS, SHARES, cost, group_of, module_of, parse_part, split

TESTS = Path(__file__).parent
RECOMMENDED_PARTS = 6
MARKED_TESTS = """
import pytest

def test_plain(): ...

@pytest.mark.slow
def test_slow(): ...

@pytest.mark.slow
@pytest.mark.cluster
def test_cluster(): ...

@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize("n", [pytest.param(0, marks=pytest.mark.all), 1, 2, 3])
def test_case(n): ...
"""


@pytest.fixture
def suite(pytestconfig: pytest.Config) -> list[pytest.Item]:
    if [Path(argument).resolve() for argument in pytestconfig.args] != [TESTS.resolve()]:
        pytest.skip("needs the whole suite collected: pytest tests -k test_selection")
    return pytestconfig.stash[COLLECTED]


@pytest.fixture
def nodeids(suite: list[pytest.Item]) -> list[str]:
    return [item.nodeid for item in suite]


def invariants(items: list[pytest.Item]) -> set[str]:
    return {name for item in items for marker in item.iter_markers("invariant") for name in marker.args}


def test_quick_selection_covers_every_invariant(suite):
    assert invariants(quick_tests(suite, "skip")) == invariants(suite) != set()


def test_quick_selection_runs_dags_in_airflow(suite):
    modules = {module_of(item.nodeid) for item in quick_tests(suite, "skip") if "whole" in item.fixturenames}
    assert {f"{ACCEPTANCE}/test_runs.py", f"{ACCEPTANCE}/test_backfills.py"} <= modules


def test_no_conformance_suite_is_deferred(suite):
    """These classes cover every format, sink and destination."""
    classes = {base for item in quick_tests(suite, "only") if item.cls for base in item.cls.__mro__}
    assert [each for each in classes if "conformance" in each.__module__] == []


def test_every_quick_test_runs_in_one_step(suite):
    assert Counter(quick_tests(suite, "skip") + quick_tests(suite, "only")) == Counter(quick_tests(suite))


def test_every_deferred_entry_names_a_quick_test(suite):
    nodeids = [item.nodeid for item in quick_tests(suite)]
    assert [entry for entry, tests in match(entries_of("deferred.toml"), nodeids).items() if not tests] == []


@pytest.mark.parametrize(
    ("option", "expected"), [("--quick", ["plain", "case[1]"]), ("--slow", ["slow", "case[2]", "case[3]"])]
)
def test_options_select_by_marker(tmp_path, monkeypatch, option, expected):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n slow\n all\n cluster\n")
    (tmp_path / "test_marked.py").write_text(MARKED_TESTS)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    command = [sys.executable, "-m", "pytest", "-p", "tests.selection", "--collect-only", "-q", str(tmp_path), option]
    output = subprocess.check_output(command, cwd=TESTS.parent, text=True)
    assert [line.partition("::test_")[2] for line in output.splitlines() if "::test_" in line] == expected


def test_every_slow_entry_names_a_test(nodeids):
    assert [entry for entry, tests in match(entries_of("slow.toml"), nodeids).items() if not tests] == []


def test_every_cost_names_a_path():
    assert [path for path in SECONDS if not (TESTS / path).exists()] == []


@pytest.mark.parametrize(
    ("entry", "expected"), [("*", ["t[x]", "t[y]", "t2"]), ("t", ["t[x]", "t[y]"]), ("t[1:]", ["t[y]"]), ("u", [])]
)
def test_entry_names_a_module_a_test_or_its_later_cases(entry, expected):
    tests = ["tests/a.py::t[x]", "tests/a.py::t[y]", "tests/a.py::t2", "tests/b.py::t"]
    assert list(match({"a.py": [entry]}, tests).values()) == [[f"tests/a.py::{name}" for name in expected]]


@pytest.mark.parametrize("count", [1, 2, RECOMMENDED_PARTS, 50])
def test_parts_are_disjoint_complete_and_deterministic(nodeids, count):
    parts = split(nodeids, count)
    assert len(parts) == count
    assert sorted(nodeid for part in parts for nodeid in part) == sorted(nodeids)
    assert split(reversed(nodeids), count) == parts


def test_parts_are_balanced(nodeids):
    costs = [cost(part) for part in split(nodeids, RECOMMENDED_PARTS)]
    assert max(costs) < 1.1 * min(costs)


def test_parts_keep_modules_and_shared_servers_together(nodeids):
    parts = split(nodeids, RECOMMENDED_PARTS)
    groups = Counter(group for part in parts for group in set(map(group_of, part)))
    assert {group: count for group, count in groups.items() if count > 1} == {FAULTS: RECOMMENDED_PARTS, **SHARES}
    modules = Counter(module for part in parts for module in set(map(module_of, part)))
    assert {group_of(module) for module, count in modules.items() if count > 1} == {FAULTS}


@pytest.mark.parametrize("text", ["", "1", "0/3", "4/3", "1/0", "-1/3", "a/b", "1/2/3"])
def test_invalid_part_is_refused(text):
    with pytest.raises(ArgumentTypeError, match="Write i/n"):
        parse_part(text)
