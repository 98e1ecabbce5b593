"""The campaign lets a starved pipeline commit."""

from random import Random
from unittest.mock import Mock

from .commits import Commits
from .people import People
from .record import CommitRecord


def test_operators_only_help_a_starved_pipeline(monkeypatch):
    ages = {"orders": 300, "archive": 300, "events": 10}
    commits = Commits(
        "", lambda: 1000, [CommitRecord(name, 1, 0, 1000 - age, 1, 1, 1, 0) for name, age in ages.items()]
    )
    lines = [type("Line", (), {"name": name}) for name in ages]
    operations = set()
    monkeypatch.setattr(People, "_do", lambda _, what, do, line: operations.add((what, line.name)))
    is_over = Mock(wait=Mock(side_effect=[False] * 500 + [True]))
    People(lines, Random(1), is_over, lambda: 0, commits.starved).start().join()
    assert {name for what, name in operations if what == "abort"} == {"archive", "events"}
    assert {name for what, name in operations if what == "retry"} == set(ages)
