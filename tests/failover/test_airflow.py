"""Two failovers beneath Airflow, Kafka and Spark, while a producer keeps writing."""

import json
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from threading import Event

import psycopg
import pytest
from deltalake import DeltaTable
from kafka import KafkaProducer

from ratchet.dev.stack import Stack
from ratchet.operate.migrate import migrate
from ratchet.spec.periods import PERIODS_DAG
from tests.acceptance.line import Line
from tests.acceptance.runs import LESS_POLLING, MAINTENANCE, Runs
from tests.ledger.running import here
from tests.until import until

pytestmark = [pytest.mark.all, pytest.mark.timeout(2400)]

NAME, PIPELINES, PATIENCE = "ticks", f"{__package__}.pipelines", 600


class Ticks(Line):
    partitions = 2

    def query(self, statement):
        with psycopg.connect(self._url) as conn:
            return conn.execute(statement).fetchall()

    def command(self, arguments):
        result = here(arguments.split(), {"RATCHET_LEDGER_URL": self._url, "RATCHET_PIPELINES": PIPELINES})
        assert result[0] == 0, result

    def head(self):
        return self.query("select coalesce(max(txid), 0) from ratchet.transactions where state = 'COMMITTED'")[0][0]

    def announcements(self):
        params = {"source_dag_id": PERIODS_DAG, "order_by": "timestamp", "limit": 100}
        events = self._ok(self._http.get("/assets/events", params=params)).json()["asset_events"]
        return [each["extra"] for each in events]

    def wait_for_event(self, description, condition, start=0):
        return until(description, lambda: next(filter(condition, self.announcements()[start:]), None), PATIENCE)

    def wait_for_closing(self):
        """Wait for a commit, and for the announcement of a closing that the ledger does not have yet."""
        head, ((last,),) = self.head(), self.query("select coalesce(max(id), 0) from ratchet.period_events")
        until("another transaction is committed", lambda: self.head() > head, PATIENCE)
        self.wait_for_event("a minute is closed", lambda each: each["closed"] and each["event_id"] > last)

    def wait_for_delivery(self):
        behind = "select 1 from ratchet.destinations where step < (select max(step) from ratchet.steps)"
        until("all commits are delivered", lambda: not self.query(behind), PATIENCE)

    @contextmanager
    def producing(self, sent):
        stop = Event()

        def produce():
            with closing(KafkaProducer(bootstrap_servers=self._servers)) as producer:
                while not stop.wait(0.1):
                    minute = datetime.now(UTC).replace(second=0, microsecond=0)
                    producer.send(NAME, json.dumps({"id": len(sent), "minute": minute.isoformat()}).encode()).get(30)
                    sent.append((len(sent), minute))

        with ThreadPoolExecutor() as pool:
            future = pool.submit(produce)
            try:
                yield
            finally:
                stop.set()
                future.result()

    def check(self, sent, lake):
        def rows(table):
            return sorted((row["id"], row["minute"]) for row in DeltaTable(lake / table).to_pyarrow_table().to_pylist())

        until("all records are committed", lambda: len(self.query("table copied")) >= len(sent), PATIENCE)
        self.wait_for_delivery()
        assert self.query("select id, minute from copied order by id") == rows("copied") == rows("direct") == sent
        assert dict(self.query("select minute, n from minutes")) == Counter(minute for _, minute in sent)
        self.command(f"verify {NAME} --contents")


@pytest.fixture
def ticks(cluster, scratch, tmp_path, monkeypatch):
    """Airflow keeps its own database on another server."""
    monkeypatch.setenv("FAILOVER_LAKE", str(tmp_path))
    env = {
        "FAILOVER_LAKE": str(tmp_path),
        "RATCHET_PIPELINES": PIPELINES,
        "AIRFLOW_CONN_RATCHET_LEDGER": cluster.url,
        "AIRFLOW__CORE__DAGS_ARE_PAUSED_AT_CREATION": "True",
    }
    with (
        Stack(scratch / "failover", env=env | LESS_POLLING) as stack,
        Ticks(NAME, cluster.url, stack.kafka, stack.airflow_url, tmp_path, PIPELINES) as ticks,
    ):
        ticks.periods = Runs(PERIODS_DAG, stack.airflow_url)
        ticks.create_topic()
        migrate(cluster.url, [ticks.spec])
        for dag in (NAME, MAINTENANCE, PERIODS_DAG):
            ticks.find_dag(dag)
            ticks.pause(False, dag)
        with closing(ticks.periods._http):
            yield ticks


def test_synchronous_and_then_lagging_failover(cluster, ticks, tmp_path):
    sent = []
    cluster.add_standby(synchronous=True)
    with ticks.producing(sent):
        ticks.wait_for_closing()
        with closing(psycopg.connect(cluster.url)) as holder:
            holder.execute("lock table minutes in share mode")
            blocked = "select 1 from pg_locks where relation = 'minutes'::regclass and not granted"
            until("a commit is in progress", lambda: ticks.query(blocked), PATIENCE)
            cluster.fail_over()
        ticks.wait_for_closing()
    ticks.check(sent, tmp_path)
    assert [each for each in ticks.announcements() if each["restated"] or each["incomplete"]] == []

    cluster.add_standby(synchronous=False)
    cluster.interrupt_replication()
    with ticks.producing(sent):
        ticks.wait_for_closing()
        ticks.wait_for_delivery()
        lost = ticks.announcements()
        cluster.fail_over()
    event = ticks.wait_for_event("the lost event is noticed", lambda each: each["restated"])
    assert event["restated"]["from"] is None and event["restated"]["until"] >= lost[-1]["closed_until"]
    assert event["event_uid"] not in {each["event_uid"] for each in lost}

    ticks.pause(True)
    copied, direct = (sink.destinations[0].address for sink in ticks.spec.sinks[:2])
    ticks.command(f"attach {NAME} {copied} --anew --reason failover")
    ticks.command(f"detach {NAME} {direct} --reason failover")
    DeltaTable(tmp_path / "direct").delete(f"_txid > {ticks.head()}")
    ticks.command(f"attach {NAME} {direct} --from-here --reason failover")
    ticks.pause(False)
    ticks.check(sent, tmp_path)
    end = event["restated"]["until"]
    start = ticks.announcements().index(event)
    reclosed = ticks.wait_for_event("the minutes close again", lambda each: each["closed_until"] >= end, start)
    assert reclosed["restated"]["until"] >= end

    start, due = len(ticks.announcements()), ticks.spec.close.due_until(datetime.now(UTC)).isoformat()
    ticks.periods.make("runbook", restate=[NAME])
    second = "select id from ratchet.period_events where kind = 'restore' order by id offset 1"
    ((requested,),) = until("the operator's restatement is recorded", lambda: ticks.query(second), PATIENCE)
    event = ticks.wait_for_event("it is announced", lambda each: each["event_id"] >= requested, start)
    assert event["restated"]["from"] is None and event["restated"]["until"] >= due
