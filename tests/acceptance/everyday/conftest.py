import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from ratchet.dev.stack import CHECKOUT, Stack
from ratchet.operate.migrate import migrate
from tests.acceptance.conftest import BUNDLES
from tests.acceptance.runs import LESS_POLLING

from .job import PIPELINES, Job


@pytest.fixture(scope="package")
def servers(scratch):
    """All servers. Airflow has the specs in `pipelines/` and any DAG files in `dags/`, all paused."""
    folders = {"dags-folder": CHECKOUT / "dags", "everyday": Path(__file__).parent / "dags"}
    local = "airflow.dag_processing.bundles.local.LocalDagBundle"
    bundles = [{"name": n, "classpath": local, "kwargs": {"path": str(at)}} for n, at in folders.items() if at.is_dir()]
    env = {
        "RATCHET_PIPELINES": PIPELINES,
        BUNDLES: json.dumps(bundles),
        "AIRFLOW__CORE__DAGS_ARE_PAUSED_AT_CREATION": "True",
    }
    with Stack(scratch / "everyday", env=env | LESS_POLLING) as stack:
        yield stack


@pytest.fixture
def deploy(servers, tmp_path):
    """Return a function that migrates a pipeline and gives its `Job`. The DAG is paused again after the test."""
    with ExitStack() as cleanup:

        def deploy(name):
            job = cleanup.enter_context(Job(name, servers, tmp_path))
            migrate(servers.ledger_url, [job.spec])
            job.find_dag()
            cleanup.callback(job.pause, True)
            return job

        yield deploy
