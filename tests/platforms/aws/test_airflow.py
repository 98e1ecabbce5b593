"""AWS logins and lookups through a real Airflow, and a search for their secrets."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Event, Thread
from urllib.parse import quote

import httpx
import psutil
import psycopg
import pyarrow.parquet as pq
import pytest

from ratchet.dev.stack import Stack
from ratchet.ledger.database.iam import AwsCredentials
from tests.acceptance.line import Line
from tests.acceptance.runs import LESS_POLLING, MAINTENANCE
from tests.acceptance.test_secrets import dump
from tests.acceptance.transforms import HOLDS

from .cloud import SECRET
from .rds import USER, rds_before

pytestmark = [pytest.mark.all, pytest.mark.timeout(900)]
PIPELINES, API_PASSWORD = f"{__package__}.pipelines", "canary-of-the-api-33b7"


class Deployment:
    """All servers, with a ledger that Airflow and Spark reach only with IAM tokens."""

    def __init__(self, cloud, home: Path, exits: ExitStack):
        self.cloud, self.holds, self.seen = cloud, home / "holds", set()
        self.holds.mkdir(parents=True)
        self.ledger_url = exits.enter_context(Stack(home / "ledger", {"postgres"})).ledger_url
        self.rds = exits.enter_context(rds_before(cloud, self.ledger_url))
        api = {"conn_type": "http", "host": "127.0.0.1", "login": "ann", "password": API_PASSWORD}
        named = {"DB": self.rds.connection("ratchet"), "ROLE": cloud.connection(), "API": api}
        self.env = {f"AIRFLOW_CONN_{name}": json.dumps(fields) for name, fields in named.items()}
        self.env |= {name: value for name, value in os.environ.items() if name.startswith("AWS_")}
        self.env |= {"RATCHET_PIPELINES": PIPELINES, HOLDS: str(self.holds)}
        stopped = Event()
        exits.callback(stopped.set)
        Thread(target=self._watch, args=(stopped,), daemon=True).start()
        self.command("migrate")
        self.stack = exits.enter_context(Stack(home / "stack", env=self.env | LESS_POLLING))
        self.env["AIRFLOW_CONN_RATCHET_KAFKA"] = json.dumps({"conn_type": "kafka", "extra": self.stack.kafka})

    def line(self, name: str) -> Line:
        line = Line(name, self.ledger_url, self.stack.kafka, self.stack.airflow_url, self.holds, PIPELINES)
        line.find_dag(MAINTENANCE)
        line.rest()
        line.reset()
        return line

    def command(self, *arguments: str) -> str:
        # In a checkout, the command would prefer the demo's servers to Airflow's connections.
        code = "import ratchet.dev.stack.addresses as a; a.DEMO /= 'none'; import runpy; runpy.run_module('ratchet')"
        command = [sys.executable, "-c", code, *arguments]
        done = subprocess.run(command, env=os.environ | self.env, capture_output=True, text=True, timeout=300)
        assert done.returncode == 0, done.stderr
        self.seen.add(done.stdout + done.stderr)
        return done.stdout

    def leaks(self) -> list[str]:
        """Search process arguments, command output, logs, and both databases, which include XCom."""
        secrets = [SECRET, API_PASSWORD, *(token["X-Amz-Signature"] for _, token in self.rds.logins)]
        secrets.append(AwsCredentials("role", "", "", None, None, None).as_password()[:40])
        for session in self.cloud.sessions.values():
            secrets += [session.secret_access_key, session.session_token, quote(session.session_token, safe="")]
        texts = {"processes": "\n".join(self.seen.copy()).encode(), "ledger": dump(self.ledger_url)}
        texts["airflow"] = dump(self.stack.database_url("airflow"))
        texts |= {str(log): log.read_bytes() for log in self.stack.home.rglob("*.log") if "kafka" not in log.parts}
        assert b"airflow" in texts["processes"] and any("task_id=process" in name for name in texts)
        return [f"{name}: {each}" for each in set(secrets) for name, text in texts.items() if each.encode() in text]

    def _watch(self, stopped: Event) -> None:
        while not stopped.wait(0.5):
            for process in psutil.Process().children(recursive=True):
                with suppress(psutil.Error):
                    self.seen.add(" ".join(process.cmdline()))


@pytest.fixture(scope="module")
def deployment(running_cloud, scratch):
    with ExitStack() as exits:
        yield Deployment(running_cloud, scratch / "aws", exits)


def test_spark_connect(cloud, deployment):
    with deployment.line("cloudy") as line:
        line.publish(3)
        assert USER in deployment.command("preview", "cloudy")
        assert "cloudy" in httpx.get(f"{deployment.stack.airflow_url}/ratchet/api/pipelines/cloudy", timeout=120).text
        line.fail(True)
        failed = line.trigger()
        assert line.ended(failed, 300) == "failed"
        assert f"careless: postgresql://{USER}:***@" in line.log(failed, "process", 0)
        line.fail(False)
        run = line.trigger_held()
        cloud.expire()
        line.release()
        assert line.ended(run, 300) == "success" and line.tried(run, "process") == [2]
    rows = pq.read_table("lake/cloudy", filesystem=cloud.filesystem(), partitioning=None, ignore_prefixes=["_r"])
    assert rows.select(["v", "who"]).sort_by("v").to_pylist() == [{"v": v, "who": USER} for v in range(3)]
    assert {name for name, _ in deployment.rds.logins} >= {"ratchet stage", "ratchet page", "ratchet migrate"}
    assert deployment.leaks() == []


def test_spark_submit(deployment):
    with deployment.line("submitted") as line:
        line.publish(2)
        assert line.ended(line.trigger(), 400) == "success"
    with psycopg.connect(deployment.ledger_url) as conn:
        assert conn.execute("select v, who from submitted_rows order by v").fetchall() == [(0, USER), (1, USER)]
    assert deployment.leaks() == []
