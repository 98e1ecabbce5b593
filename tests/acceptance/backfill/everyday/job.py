"""Drives an example through Airflow: loads, a kill in the middle of a transaction, and a Backfill."""

import json
from contextlib import closing, contextmanager
from datetime import UTC, datetime

import psycopg
from kafka import KafkaProducer
from psycopg import sql

from ratchet.ledger.connection import Ledger
from ratchet.operate.verify import verify
from tests.acceptance.line import Line
from tests.acceptance.runs import MAINTENANCE
from tests.acceptance.test_recovery import kill
from tests.until import until

from ..deployment import PIPELINES


class Job(Line):
    partitions = 2

    def __init__(self, name, stack, folder):
        super().__init__(name, stack.ledger_url, stack.kafka, stack.airflow_url, folder, PIPELINES)
        self.stack = stack

    def produce(self, topic, values, *, keys=None, at=None):
        """Send bytes, None or JSON values with the Kafka timestamp `at`, creating the topic if necessary."""

        def encode(value):
            return value if value is None or isinstance(value, bytes) else json.dumps(value).encode()

        self.create_topic(topic)
        stamp = at and round(at.timestamp() * 1000)
        with closing(KafkaProducer(bootstrap_servers=self._servers)) as producer:
            pairs = zip(values, keys or [None] * len(values), strict=True)
            for sent in [producer.send(topic, encode(value), encode(key), timestamp_ms=stamp) for value, key in pairs]:
                sent.get(60)

    def query(self, statement, *parameters):
        return [tuple(row) for row in self._ledger.execute(statement, parameters or None)]

    def start(self):
        """Unpause the DAG and maintenance, start a run and return its id."""
        for dag in (self.name, MAINTENANCE):
            self.find_dag(dag)
            self.pause(False, dag)
        now = datetime.now(UTC)
        run_id = f"load_{now.timestamp()}"
        self.make(run_id, logical_date=now)
        return run_id

    def wait(self):
        """Wait until all runs and transactions have finished."""
        until("the pipeline is idle", lambda: not self.active() and not self.unfinished(), 420)

    def load(self):
        """Load the records produced so far, and return the state of the run."""
        run_id = self.start()
        self.wait()
        return self._ok(self._http.get(f"/dags/{self.name}/dagRuns/{run_id}")).json()["state"]

    @contextmanager
    def killed_while_writing(self, table):
        """Load the records that the block produces, killing the scheduler and the session that writes to a sink."""
        with psycopg.connect(self.stack.ledger_url) as holder:
            holder.execute(sql.SQL("lock table {} in share mode").format(sql.Identifier(*table.split("."))))
            yield
            self.start()
            blocked = "from pg_stat_activity where %s = any(pg_blocking_pids(pid))"
            pid = holder.info.backend_pid
            until(f"a session is writing to {table}", lambda: self.query(f"select pid {blocked}", pid), 180)
            scheduler = kill(self.stack, "scheduler")
            self.query(f"select pg_terminate_backend(pid) {blocked}", pid)
        until("the scheduler has restarted", lambda: self.stack.pids()["scheduler"] != scheduler.pid, 60)
        self.wait()
        # A scheduled run may have planned only some of the records.
        self.load()

    def reprocess(self, first, last):
        """Backfill the schedule's ticks from `first` to `last`, and assert that this replays a transaction."""
        replays = "select count(*) from ratchet.transactions where pipeline = %s and revision > 0 and state = %s"
        before = self.query(replays, self.name, "COMMITTED")
        self.start_backfill(first, last, reprocess="completed")
        self.wait()
        self.end_backfills()
        answer = self._ok(self._http.get(f"/dags/{self.name}/dagRuns", params={"run_type": "backfill"}))
        runs = [(run["state"], run["note"]) for run in answer.json()["dag_runs"]]
        assert {state for state, _ in runs} == {"success"}, runs
        assert self.query(replays, self.name, "COMMITTED") > before, runs

    def faults(self):
        """Return the faults that `verify` finds."""
        with Ledger(self.stack.ledger_url) as ledger:
            return [fault for check in verify(ledger, self.spec) for fault in check.faults]
