"""The options `--quick` and `--slow`, which divide the tests that are not marked `all` or `cluster`.

A test is slow if slow.toml lists it or it is marked `slow`. With `slow(except_first=True)`, its first case is quick.
Both options draw fewer examples for properties.
`--deferred=skip` and `--deferred=only` divide the quick tests again, by deferred.toml.

PYTEST_DONT_REWRITE: sidebyside.py imports this module before pytest loads it as a plugin.
"""

from __future__ import annotations

import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path

import pytest
from hypothesis import settings

QUICK_EXAMPLES = 25
LATER_CASES = "[1:]"
COLLECTED = pytest.StashKey[list[pytest.Item]]()
"""Every collected test, including those that an option deselects."""


def entries_of(file: str) -> dict[str, list[str]]:
    """Return the entries of slow.toml or deferred.toml by module."""
    return tomllib.loads(Path(__file__).with_name(file).read_text())


def match(entries: Mapping[str, list[str]], nodeids: Iterable[str]) -> dict[str, list[str]]:
    """Return the tests that each entry names."""
    cases: dict[str, list[str]] = {}
    for nodeid in nodeids:
        for name in {nodeid.partition("::")[0] + "::*", nodeid.partition("[")[0]}:
            cases.setdefault(name, []).append(nodeid)
    return {
        entry: cases.get(entry.removesuffix(LATER_CASES), [])[1 if entry.endswith(LATER_CASES) else 0 :]
        for entry in (f"tests/{module}::{name}" for module, names in entries.items() for name in names)
    }


def quick_tests(items: Iterable[pytest.Item], deferred: str | None = None) -> list[pytest.Item]:
    """Return the tests that `--quick` selects with this value of `--deferred`."""
    candidates = _default_tests(items)
    slow = set(slow_tests(candidates))
    quick = [item for item in candidates if item not in slow]
    if deferred is None:
        return quick
    listed = _listed("deferred.toml", quick)
    return [item for item in quick if (item.nodeid in listed) == (deferred == "only")]


def slow_tests(items: Iterable[pytest.Item]) -> list[pytest.Item]:
    """Return the tests that `--quick` leaves out only to save time."""
    candidates = _default_tests(items)
    slow = _listed("slow.toml", candidates)
    first_cases: dict[str, pytest.Item] = {}
    for item in candidates:
        first = first_cases.setdefault(item.nodeid.partition("[")[0], item)
        marker = item.get_closest_marker("slow")
        if marker and not (marker.kwargs.get("except_first") and item is first):
            slow.add(item.nodeid)
    return [item for item in candidates if item.nodeid in slow]


def keep_only(config: pytest.Config, items: list[pytest.Item], nodeids: set[str]) -> None:
    """Deselect every other test."""
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in nodeids])
    items[:] = [item for item in items if item.nodeid in nodeids]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="leave out the slow tests and draw fewer examples")
    parser.addoption("--slow", action="store_true", help="run only the slow tests and draw fewer examples")
    parser.addoption("--deferred", choices=("skip", "only"), help="with --quick: the tests in tests/deferred.toml")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("deferred") and not config.getoption("quick"):
        raise pytest.UsageError("--deferred divides the quick tests. Add --quick.")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.stash[COLLECTED] = list(items)
    quick, slow, deferred = map(config.getoption, ("quick", "slow", "deferred"))
    if quick or slow:
        selected = (quick_tests(items, deferred) if quick else []) + (slow_tests(items) if slow else [])
        keep_only(config, items, {item.nodeid for item in selected})
        for item in items:
            _limit_examples(getattr(item, "function", None))


def _listed(file: str, items: Iterable[pytest.Item]) -> set[str]:
    return set().union(*match(entries_of(file), (item.nodeid for item in items)).values())


def _default_tests(items: Iterable[pytest.Item]) -> list[pytest.Item]:
    return [item for item in items if not (item.get_closest_marker("all") or item.get_closest_marker("cluster"))]


def _limit_examples(test: object) -> None:
    # A profile cannot override a test's own @settings, and Hypothesis has no public way to do so.
    attribute = "_hypothesis_internal_use_settings"
    if own := getattr(test, attribute, None):
        setattr(test, attribute, settings(own, max_examples=min(own.max_examples, QUICK_EXAMPLES)))
