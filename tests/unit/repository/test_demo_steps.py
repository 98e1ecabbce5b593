"""The demo's kill, correction and project upgrade. tests/adoption/test_wheel.py runs the whole demo."""

import os
import signal
import subprocess
import sys

import pandas as pd
import pytest

from ratchet.dev.demo import project, proof
from ratchet.dev.demo.content import Content
from ratchet.dev.demo.correction import Correction, server_variables
from ratchet.dev.demo.kill import kill_descendant
from ratchet.dev.stack import CHECKOUT
from ratchet.spec import code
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


@pytest.fixture
def spec(importable_project):
    return load_pipeline("flights").model_copy(update={"transform": "ratchet_jobs.flights:transform"})


@pytest.fixture
def seen_by_servers(tmp_path):
    """Return a function that returns the text of a job, as a server of the demo would import it."""

    def read(name):
        with pytest.MonkeyPatch.context() as patch:
            patch.syspath_prepend(server_variables(tmp_path / "state")["PYTHONPATH"])
            return code.source_file(f"ratchet_jobs.{name}").read_text()

    server_variables(tmp_path / "state")
    return read


def test_bug_exists_only_in_the_state_directory(tmp_path, spec, seen_by_servers):
    def project_files():
        return {file: file.read_bytes() for file in (tmp_path / "dags").rglob("*.py")}

    original, job = project_files(), (CHECKOUT / "jobs/flights.py").read_text()
    correction = Correction(None, spec, tmp_path / "state")
    correction.sync_code()
    assert '"delay": F.col("dep_delay"),' in seen_by_servers("flights")
    assert project_files() == original

    (tmp_path / "state/totals_before_correction.json").write_text("[[3, 17]]")
    assert correction.deploy() == {3: 17}
    assert seen_by_servers("flights") == job
    Correction(None, spec, tmp_path / "state").sync_code()
    assert seen_by_servers("flights") == job
    assert project_files() == original


def test_servers_see_jobs_that_change_during_the_load(tmp_path, spec, seen_by_servers):
    correction = Correction(None, spec, tmp_path / "state")
    for name, edit in (("flights", "# A\n"), ("payments", "# B\n"), ("payments", "# C\n"), ("flights", "# D\n")):
        with (tmp_path / f"dags/ratchet_jobs/{name}.py").open("a") as file:
            file.write(edit)
        correction.sync_code()
        assert seen_by_servers(name).endswith(edit)
        assert "The demo's bug" in seen_by_servers("flights")


@pytest.mark.parametrize("edited", ["job", "schedule"])
def test_no_bug_without_a_backfill(tmp_path, spec, seen_by_servers, edited):
    job = tmp_path / "dags/ratchet_jobs/flights.py"
    Correction(None, spec, tmp_path / "state").sync_code()
    if edited == "job":
        job.write_text("def transform(flights): ...")
    else:
        spec = spec.model_copy(update={"schedule": "@daily"})
    correction = Correction(None, spec, tmp_path / "state")
    correction.sync_code()
    assert not correction.is_possible
    assert seen_by_servers("flights") == job.read_text()
