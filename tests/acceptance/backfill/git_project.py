"""A user's project in a Git repository, and the answers that its tables must give."""

import json
import os
import subprocess
import sys
from collections import Counter
from contextlib import closing
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import psycopg
from kafka import KafkaAdminClient, KafkaProducer
from kafka.admin import NewTopic

from ratchet.dev.stack import Stack
from tests.acceptance.runs import Runs
from tests.until import until

DAG_FILE = """
from ratchet.airflow.dags import create_dags

globals().update(create_dags())
"""
SPEC = """
from ratchet import Accumulate, Append, First, Json, Pipeline, Topic

PIPELINE = Pipeline(
    name="payments",
    source=Topic("payments", value=Json("id bigint, shop string, cents bigint")),
    transform="ratchet_pipelines._fees:transform",
    sinks=[
        First("payments", key="id bigint", columns="shop string, fee bigint"),
        Append("amounts", columns="id bigint, cents bigint"),
        Accumulate("fees", of="payments", key="shop string", sum="fee bigint"),
        Accumulate("visits", of="payments", key="shop string", count="n"),
    ],
    schedule="@daily",
)
"""
TRANSFORM = """
import pyarrow as pa


def transform(records: pa.Table) -> dict[str, pa.Table]:
    fees = pa.array([cents * PERCENT // 100 for cents in records["cents"].to_pylist()], pa.int64())
    return {"payments": records.append_column("fee", fees), "amounts": records}
"""


class Repository:
    def __init__(self, path: Path):
        self.path, self._specs = path, path / "dags" / "ratchet_pipelines"
        self._specs.mkdir(parents=True)
        (path / ".gitignore").write_text("__pycache__\n")
        (path / "dags" / "ratchet_dags.py").write_text(DAG_FILE)
        (self._specs / "__init__.py").touch()
        (self._specs / "payments.py").write_text(SPEC)
        self.git("init", "--initial-branch=main")
        self.commit_fee(2)

    def git(self, *arguments: str) -> str:
        command = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", *arguments]
        return subprocess.run(command, cwd=self.path, check=True, capture_output=True, text=True).stdout.strip()

    def commit_fee(self, percent: int) -> None:
        (self._specs / "_fees.py").write_text(TRANSFORM.replace("PERCENT", str(percent)))
        self.git("add", ".")
        self.git("commit", "-m", f"Charge {percent}%")

    def ratchet(self, stack: Stack, *arguments: str) -> str:
        """Run a command on the branch that is checked out."""
        env = {name: value for name, value in os.environ.items() if not name.startswith("RATCHET_")}
        env |= {
            "RATCHET_LEDGER_URL": stack.ledger_url,
            "RATCHET_KAFKA": json.dumps(stack.kafka),
            "RATCHET_SPARK": stack.spark,
        }
        command = [sys.executable, "-m", "ratchet", *arguments]
        result = subprocess.run(command, cwd=self.path, env=env, capture_output=True, text=True, timeout=600)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def install(self, stack: Stack) -> None:
        with closing(KafkaAdminClient(bootstrap_servers=stack.kafka["bootstrap.servers"])) as admin:
            admin.create_topics([NewTopic("payments", 1, 1, topic_configs={"retention.ms": "-1"})])
        self.ratchet(stack, "migrate")


class Payments(Runs):
    def __init__(self, stack: Stack, repository: Repository):
        super().__init__("payments", stack.airflow_url)
        self.stack, self.repository = stack, repository
        self._sent: list[dict[str, Any]] = []

    def api(self, method: str, path: str, **body: Any) -> Any:
        return self._ok(self._http.request(method, path, json=body or None)).json()

    def deploy(self) -> None:
        """Move `main` to the current commit, and wait until Airflow has read it."""
        self.repository.git("checkout", "-B", "main")
        commit = self.repository.git("rev-parse", "HEAD")
        until("it is deployed", lambda: self._http.get("/dags/payments").json().get("bundle_version") == commit, 400)

    def produce(self, *times: datetime, malformed: int = 0) -> None:
        with closing(KafkaProducer(bootstrap_servers=self.stack.kafka["bootstrap.servers"])) as producer:
            for at in times:
                number = len(self._sent)
                self._sent.append({"id": number, "shop": f"shop {number % 2}", "cents": 1700 * (number + 1)})
                producer.send("payments", json.dumps(self._sent[-1]).encode(), timestamp_ms=int(at.timestamp() * 1000))
            for _ in range(malformed):
                producer.send("payments", b"{", timestamp_ms=int(times[-1].timestamp() * 1000))
            producer.flush()

    def note(self, run_id: str, state: str = "success") -> str:
        """Wait until a run ends in a state, and return its note."""
        ended = self.ended(run_id, 600)
        note = self.api("GET", self._run(run_id))["note"] or ""
        print(f"{run_id}: {ended}: {note}")
        assert ended == state, note or self.last_log(run_id, "begin")[-3000:]
        return note

    def check(self, *percents: int) -> None:
        """Compare the tables with the payments that were sent, given each payment's rate."""
        rows, totals = [], Counter()
        for payment, percent in zip(self._sent, percents, strict=True):
            fee = payment["cents"] * Decimal(percent).scaleb(-2)
            rows.append((payment["id"], fee))
            totals[payment["shop"]] += fee
        with psycopg.connect(self.stack.ledger_url) as conn:
            assert conn.execute("select id, fee from payments order by id").fetchall() == rows
            assert dict(conn.execute("select shop, fee_sum from fees").fetchall()) == totals
