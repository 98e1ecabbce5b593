import json

import pytest

from ratchet.dev.stack import Stack
from ratchet.dev.stack.airflow import BUSY_MACHINE
from ratchet.operate.migrate import migrate
from tests.acceptance.backfill.git_project import DAG_FILE
from tests.apicurio import Apicurio

from .project import Project


@pytest.fixture(scope="package")
def registry(scratch):
    with Apicurio(scratch / "history-registry") as server:
        yield server


@pytest.fixture(scope="package")
def project(scratch, registry):
    """Return a function that gives a pipeline of the project, by name."""
    home = scratch / "history-project"
    for package in ("ratchet_pipelines", "ratchet_jobs"):
        (home / "dags" / package).mkdir(parents=True)
        (home / "dags" / package / "__init__.py").touch()
    (home / "dags" / "ratchet_dags.py").write_text(DAG_FILE)
    env = {
        "AIRFLOW_CONN_SCHEMAS": json.dumps({"conn_type": "http", "host": registry.endpoint.url}),
        "AIRFLOW__CORE__DAGS_FOLDER": str(home / "dags"),
        "AIRFLOW__CORE__DAGS_ARE_PAUSED_AT_CREATION": "True",
        "RATCHET_PIPELINES": "",
    }
    with Stack(scratch / "history-stack", env=env | BUSY_MACHINE) as stack:
        migrate(stack.ledger_url, [])
        yield lambda name, kind=Project: kind(name, home, stack, registry.endpoint.url)
