"""Airflow optimizes lake tables without being asked, and one table's failure holds up no other."""

import runpy

import pytest
from deltalake import DeltaTable

from ratchet.destinations.lake import OPTIMIZE_DAG
from ratchet.dev.stack import Stack
from ratchet.testing import Sandbox
from tests.until import until

from .runs import Runs

SPEC = """
from ratchet import Append, DeltaLake, Json, Pipeline, Topic

delivered = [DeltaLake("{root}/refused", upkeep=True), DeltaLake("{root}/off")]
sinks = [
    Append("direct", columns="id bigint", into=DeltaLake("{root}/direct", upkeep=True)),
    Append("delivered", columns="id bigint", to=delivered),
]
PIPELINE = Pipeline(name="orders", source=Topic("t", value=Json("id bigint")), sinks=sinks, ledger="sandbox")
"""


@pytest.mark.all
@pytest.mark.timeout(600)
def test_the_dag_runs_by_itself_and_reports_failures(postgres, scratch, tmp_path):
    files = {
        "dags/ratchet_dags.py": "from ratchet.airflow.dags import create_dags\nglobals().update(create_dags())\n",
        "lake_pipelines/__init__.py": "",
        "lake_pipelines/orders.py": SPEC.format(root=tmp_path),
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    spec = runpy.run_path(str(tmp_path / "lake_pipelines/orders.py"))["PIPELINE"]
    with Sandbox(spec, postgres.ledger_url, deliver=True) as sandbox:
        for number in range(2):
            sandbox.commit([{"id": number}])
        DeltaTable(tmp_path / "refused").alter.set_table_properties({"delta.logRetentionDuration": "a fortnight"})
        env = {
            "PYTHONPATH": str(tmp_path),
            "RATCHET_PIPELINES": "lake_pipelines",
            "AIRFLOW__CORE__DAGS_FOLDER": str(tmp_path / "dags"),
            "AIRFLOW_CONN_SANDBOX": sandbox.url,
        }
        with Stack(scratch / "upkeep-stack", {"postgres", "airflow"}, env=env) as stack:
            runs = Runs(OPTIMIZE_DAG, stack.airflow_url)
            runs.find_dag()
            run_id = until("a run is scheduled", lambda: runs.runs("scheduled"), 90)[0]
            assert runs.ended(run_id) == "failed"
            log = runs.log(run_id, "optimize")
        assert "compacted 2 files into 1" in log and "refused was not optimized" in log
        assert [len(DeltaTable(tmp_path / name).file_uris()) for name in ("direct", "refused", "off")] == [1, 2, 2]
        assert sandbox.verify() == []
