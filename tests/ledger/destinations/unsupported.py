"""A pytest hook that does not collect the conformance tests that a destination cannot run.

A conftest.py imports the hook. Without it, or without `DeliveryRules.unsupported`, such tests skip after their set-up.
"""

from collections.abc import Generator

import pytest

from .rules import DeliveryRules


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(collector: pytest.Module | pytest.Class) -> Generator[None, object, object]:
    items = yield
    if isinstance(collector, pytest.Class) and issubclass(collector.obj, DeliveryRules) and isinstance(items, list):
        return [item for item in items if collector.obj.can_run(item)]
    return items
