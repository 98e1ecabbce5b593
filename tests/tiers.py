"""The three tiers of tests, which markers declare and `-m` selects.

An unmarked test is `quick`. The markers `slow` and `all` move a test to a later tier, and the later marker wins.
With `except_first=True`, a marker does not apply to the first case of a parametrized test.

PYTEST_DONT_REWRITE: sidebyside.py imports this module before pytest loads it as a plugin.
"""

from __future__ import annotations

import pytest
from hypothesis import settings

TIERS = QUICK, SLOW, ALL = "quick", "slow", "all"
QUICK_EXAMPLES = 25
COLLECTED = pytest.StashKey[list[pytest.Item]]()
"""Every collected test, including those that `-m` deselects."""


def tier_of(item: pytest.Item) -> str:
    return next((tier for tier in (ALL, SLOW) if item.get_closest_marker(tier)), QUICK)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    config.stash[COLLECTED] = list(items)
    _exempt_first_cases(items)
    for item in items:
        item.user_properties.append(("tier", tier_of(item)))
        if config.getoption("markexpr"):
            _limit_examples(getattr(item, "function", None))


def _exempt_first_cases(items: list[pytest.Item]) -> None:
    """Remove `except_first` markers from the first case of each test that is not in the last tier anyway."""
    exempted: set[str] = set()
    for item in items:
        test = item.nodeid.partition("[")[0]
        is_last_tier = any(not marker.kwargs.get("except_first") for marker in item.iter_markers(ALL))
        if test not in exempted and not is_last_tier:
            exempted.add(test)
            item.own_markers[:] = [marker for marker in item.own_markers if not marker.kwargs.get("except_first")]


def _limit_examples(test: object) -> None:
    # A profile cannot override a test's own @settings, and Hypothesis has no public way to do so.
    attribute = "_hypothesis_internal_use_settings"
    if own := getattr(test, attribute, None):
        setattr(test, attribute, settings(own, max_examples=min(own.max_examples, QUICK_EXAMPLES)))
