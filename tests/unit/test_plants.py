"""The planted mistakes are changes of the code as it is today."""

from __future__ import annotations

from subprocess import CompletedProcess
from types import SimpleNamespace

import pytest

from ratchet.dev.stack import CHECKOUT
from tests.proof.planted.__main__ import is_needed
from tests.proof.planted.layers import LAYERS, NO_END, ask, is_confirmed
from tests.proof.planted.plant import Change, Plant
from tests.proof.planted.plants import PLANTS
from tests.proof.planted.relevance import by_relevance


@pytest.mark.parametrize("plant", PLANTS, ids=lambda plant: plant.name)
def test_every_mistake_can_be_planted(plant: Plant):
    for change in plant.changes:
        text = (CHECKOUT / "include" / "ratchet" / change.file).read_text()
        assert text.count(change.old) == 1 and change.new != change.old


@pytest.mark.parametrize(
    ("known", "every_layer", "needed"),
    [
        ({}, False, True),
        ({"ledger": None}, False, True),
        ({"ledger": "test_x"}, False, False),
        ({"ledger": "test_x"}, True, True),
        ({"schedules": None}, True, False),
    ],
)
def test_a_layer_is_skipped_only_if_it_has_run_or_the_bug_is_found(known, every_layer, needed):
    results = [{"layer": layer, "caught_by": caught_by} for layer, caught_by in known.items()]
    assert is_needed("schedules", results, every_layer=every_layer) is needed


def test_the_most_relevant_test_runs_first_and_none_is_dropped(tmp_path):
    (tmp_path / "test_empty.py").write_text("")
    (tmp_path / "test_gates.py").write_text("def helper(): ...\nclass TestGates: ...")
    (tmp_path / "test_tries.py").write_text("def test_a_vote_counts(): ...\ndef test_leases_expire(): ...")
    bug = Plant("the lease is never renewed", (Change("protocol/fence.py", "old", "new"),))
    files = ["test_empty.py", "test_gates.py", "test_tries.py", "test_x.py::TestX::test_it"]
    assert by_relevance(bug, tmp_path, files) == [
        "test_tries.py::test_leases_expire",
        "test_gates.py::TestGates",
        "test_tries.py::test_a_vote_counts",
        "test_x.py::TestX::test_it",
    ]


@pytest.mark.parametrize("layer", LAYERS)
def test_a_timeout_finds_the_bug_only_in_a_full_run(layer):
    hanging = SimpleNamespace(home=CHECKOUT, run=lambda *said, seconds: CompletedProcess(said, None, "", ""))
    assert ask(hanging, PLANTS[0], layer, 1).caught_by == NO_END
    assert ask(hanging, PLANTS[0], layer, 1, brief=True).caught_by is None


@pytest.mark.parametrize(
    ("caught_by", "status", "confirmed"),
    [("test_x.py::test_y[1]", 0, True), ("test_x.py::test_y", 1, False), ("no tests ran", 0, False)],
)
def test_a_failure_counts_only_if_the_test_passes_without_the_bug(caught_by, status, confirmed):
    untouched = SimpleNamespace(run=lambda *said, seconds: CompletedProcess(said, status, "FAILED a::b", ""))
    assert is_confirmed(untouched, caught_by) is confirmed


@pytest.mark.parametrize("layer", ["ledger", "spark", "participants"])
def test_a_full_run_includes_every_test_of_the_brief_run(layer):
    runs = []

    def run(*said, seconds):
        runs.append([argument for argument in said if "::" in argument])
        return CompletedProcess(said, 0, "", "")

    for is_brief in (True, False):
        ask(SimpleNamespace(home=CHECKOUT, run=run), PLANTS[0], layer, 1, brief=is_brief)
    brief, full = runs
    assert brief and set(brief) <= set(full) and len(full) == len(set(full))
