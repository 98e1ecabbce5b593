"""A pipeline in a user's project, operated only through files, the command, Airflow's API and SQL."""

import json
import os
import shlex
import subprocess
import sys
from contextlib import closing
from datetime import UTC, datetime

import psycopg
from kafka import KafkaAdminClient, KafkaProducer, TopicPartition
from kafka.admin import NewTopic

from tests.acceptance.runs import MAINTENANCE, Runs
from tests.until import until

PARTITIONS = 3


class Project(Runs):
    def __init__(self, name, home, stack, registry_url=None):
        super().__init__(name, stack.airflow_url)
        self.home, self.stack, self._brokers = home, stack, stack.kafka["bootstrap.servers"]
        self._env = {key: value for key, value in os.environ.items() if not key.startswith("RATCHET_")} | {
            "RATCHET_LEDGER_URL": stack.ledger_url,
            "RATCHET_KAFKA": json.dumps(stack.kafka),
            "RATCHET_SPARK": stack.spark,
            "RATCHET_CONNECTIONS": json.dumps({"schemas": {"url": registry_url}} if registry_url else {}),
        }

    def ratchet(self, arguments, status=0):
        command = [sys.executable, "-m", "ratchet", *shlex.split(arguments)]
        result = subprocess.run(command, cwd=self.home, env=self._env, capture_output=True, text=True, timeout=900)
        print(f"$ ratchet {arguments}\n{result.stdout}{result.stderr}")
        assert result.returncode == status
        return result.stdout

    def query(self, statement):
        with psycopg.connect(self.stack.ledger_url) as conn:
            return conn.execute(statement).fetchall()

    def publish(self, records):
        """Create the topic from pairs of a value and its Kafka timestamp."""
        with self._admin() as admin:
            admin.create_topics([NewTopic(self.name, PARTITIONS, 1, topic_configs={"retention.ms": "-1"})])
        self.send(records)

    def send(self, records):
        with closing(KafkaProducer(bootstrap_servers=self._brokers, linger_ms=200, batch_size=500_000)) as producer:
            for number, (value, at) in enumerate(records):
                producer.send(self.name, value, partition=number % PARTITIONS, timestamp_ms=int(at.timestamp() * 1000))
            producer.flush()

    def delete_records(self):
        with self._admin() as admin:
            admin.delete_records({TopicPartition(self.name, number): -1 for number in range(PARTITIONS)})

    def delete_topic(self):
        with self._admin() as admin:
            admin.delete_topics([self.name])
            until("the topic is gone", lambda: self.name not in admin.list_topics())

    def deploy(self, **modules):
        for name, source in modules.items():
            (self.home / "dags" / "ratchet_pipelines" / f"{name}.py").write_text(source)
        self.ratchet(f"migrate {self.name}")

    def load(self, table, rows):
        """Unpause the DAG, whose latest scheduled run must load the whole backlog."""
        for dag in (self.name, MAINTENANCE):
            self.find_dag(dag)
            self.pause(False, dag)
        count = f"select count(*) from {table}"  # noqa: S608
        until("the backlog is loaded", lambda: not self.active() and self.query(count) == [(rows,)], 900)

    def correct(self, first, last, state="success"):
        """Run a Backfill that has one run, and return that run's note."""
        started = datetime.now(UTC)
        self.start_backfill(first, last, reprocess="completed")

        def ended():
            query = {"run_type": "backfill", "state": ["success", "failed"], "end_date_gte": started.isoformat()}
            runs = self._ok(self._http.get(f"/dags/{self.name}/dagRuns", params=query)).json()["dag_runs"]
            return [run for run in runs if run["end_date"]]

        (run,) = until("the Backfill has ended", ended, 900)
        self.end_backfills()
        print(f"Backfill in {datetime.now(UTC) - started}: {run['note']}")
        assert run["state"] == state, run["note"] or self.last_log(run["dag_run_id"], "begin")[-3000:]
        return run["note"]

    def _admin(self):
        return closing(KafkaAdminClient(bootstrap_servers=self._brokers))
