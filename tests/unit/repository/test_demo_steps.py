"""The demo's kill, correction and project upgrade. tests/adoption/test_wheel.py runs the whole demo."""

import os
import signal
import subprocess
import sys

import pandas as pd
import pytest

from ratchet.dev.demo import project, proof
from ratchet.dev.demo.content import Content
from ratchet.dev.demo.correction import Correction
from ratchet.dev.demo.kill import kill_descendant
from ratchet.dev.stack import CHECKOUT
from ratchet.spec.loading import load_pipeline


@pytest.mark.all
def test_descendant_is_killed():
    with subprocess.Popen(["sleep", "30"]) as child:
        assert kill_descendant(child.pid)
        assert child.wait() == -signal.SIGKILL


def test_ended_process_is_not_reported_as_killed():
    with subprocess.Popen(["true"]) as child:
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        assert not kill_descendant(child.pid)
    assert not kill_descendant(child.pid)


@pytest.mark.all
def test_other_process_is_spared():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as sibling:
        program = f"from ratchet.dev.demo.kill import kill_descendant; print(kill_descendant({sibling.pid}))"
        assert subprocess.check_output([sys.executable, "-c", program], text=True) == "False\n"
        assert sibling.poll() is None


def test_pandas_corrects_only_the_selected_flights():
    delays = pd.array([-4, 10, -3, 20, None, 99], dtype="Int64")
    records = pd.DataFrame({"month": [2, 2, 3, 3, 3, 3], "dep_delay": delays, "kind": ["ordinary"] * 5 + ["tombstone"]})
    flights = Content("flights", 1, (), records)
    assert proof.monthly_delays(flights, records["month"] == 3) == {2: 6, 3: 20}
    assert proof.monthly_delays(flights, records["month"] == 2) == {2: 10, 3: 17}


@pytest.fixture
def importable_project(tmp_path, monkeypatch):
    """Create the demo's project. While its spec package is imported, it hides the checkout's examples."""
    project.create(tmp_path)
    monkeypatch.syspath_prepend(tmp_path / "dags")
    monkeypatch.delitem(sys.modules, "ratchet_jobs", raising=False)
    yield
    for name in [name for name in sys.modules if name.partition(".")[0] in ("ratchet_pipelines", "ratchet_jobs")]:
        del sys.modules[name]


@pytest.mark.usefixtures("importable_project")
def test_correction_lasts_as_long_as_the_data(tmp_path):
    spec = load_pipeline("flights").model_copy(update={"transform": "ratchet_jobs.flights:transform"})
    correction, original = Correction(None, spec, tmp_path), spec.transform_hash
    assert correction.is_possible

    totals = tmp_path / "totals_before_correction.json"
    totals.write_text("[[3, 17]]")
    assert correction.deploy() == {3: 17}
    assert spec.transform_hash != original

    totals.unlink()
    correction.sync_code()
    assert spec.transform_hash == original

    (tmp_path / "dags/ratchet_jobs/flights.py").write_text("def transform(flights): ...")
    assert not Correction(None, spec, tmp_path).is_possible


@pytest.mark.parametrize("release", ["837a62c5", "5430132e", "89869697", "d0215de2"])
@pytest.mark.parametrize("edit", ["", "# Edited.\n"])
def test_only_unedited_files_are_upgraded(tmp_path, release, edit):
    project.create(tmp_path)
    expected = {}
    for package, template in (("ratchet_pipelines", "spec"), ("ratchet_jobs", "transform")):
        file = tmp_path / "dags" / package / "flights.py"
        name = f"{release}:include/ratchet/dev/demo/templates/flights_{template}.template"
        old = subprocess.check_output(["git", "show", name], cwd=CHECKOUT, text=True) + edit
        expected[file] = old if edit else file.read_text()
        file.write_text(old)
    project.create(tmp_path)
    assert {file: file.read_text() for file in expected} == expected
