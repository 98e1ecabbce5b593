"""An Airflow whose Spark connection each test creates from the manual, and the executor archive."""

import json
import subprocess
import sys

import httpx
import pytest

from ratchet.dev.stack.ports import HOST
from ratchet.dev.stack.supervisor import Supervisor
from tests.acceptance.conftest import line_of, stack_of

PIPELINES = f"{__package__}.pipelines"


@pytest.fixture(scope="package")
def home(scratch):
    (scratch / "clusters" / "hadoop").mkdir(parents=True)
    return scratch / "clusters"


@pytest.fixture(scope="package")
def whole(home):
    env = {"HADOOP_CONF_DIR": str(home / "hadoop"), "KUBECONFIG": str(home / "kubeconfig"), "SPARK_LOCAL_IP": HOST}
    env["RATCHET_SPARK_JARS"] = ""
    with stack_of(home / "servers", {"postgres", "kafka", "airflow"}, pipelines=PIPELINES, more=env) as started:
        yield started


@pytest.fixture
def pipeline(whole):
    yield from line_of(whole, "cold", PIPELINES)


@pytest.fixture(scope="package")
def archive(home, whole):
    command = ["env", f"RATCHET_PIPELINES={PIPELINES}", sys.executable, "-m", "ratchet", "archive"]
    subprocess.run(command, cwd=home, check=True)
    return home / "ratchet-executor.tar.gz"


@pytest.fixture(scope="package")
def bare_path(home):
    """A PATH whose Python has no packages."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", home / "bare"], check=True)
    return f"{home}/bare/bin:/usr/bin:/bin"


@pytest.fixture
def supervisor(tmp_path):
    supervisor = Supervisor(tmp_path / "processes.json", print)
    yield supervisor
    supervisor.stop()


@pytest.fixture
def add_connection(whole):
    with httpx.Client(base_url=f"{whole[0].airflow_url}/api/v2", timeout=60) as http:

        def add(host, extra):
            fields = {"connection_id": "cluster", "conn_type": "spark", "host": host, "extra": json.dumps(extra)}
            http.post("/connections", json=fields).raise_for_status()

        yield add
        http.delete("/connections/cluster")
