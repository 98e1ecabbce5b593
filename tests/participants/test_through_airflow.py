"""Every example through a real Airflow, with a kill before and after each callback, and a cleared run."""

import json
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from decimal import Decimal

import psycopg
import pytest
from kafka import KafkaProducer

from examples import overdrafts, word_counts
from tests.acceptance.conftest import stack_of
from tests.acceptance.line import Line
from tests.acceptance.transforms import HOLDS
from tests.kafka.sent import read
from tests.until import until

from .readers import counters, in_mariadb, json_lines

pytestmark = [pytest.mark.all, pytest.mark.timeout(2400)]
SPECS = f"{__package__}.killed"
CALLBACKS = {
    "renamed_files": ["begin", "write", "pre_commit", "mark", "commit", "pending", "abort"],
    "redis_counters": ["mark", "apply"],
    "mariadb_orders": ["write", "apply"],
    "routed_topics": ["send", "commit"],
    "word_counts": ["committer"],
    "overdrafts": ["committer"],
    "global_count": ["fold"],
    "deduplicated": ["fold"],
}
REFUSALS = {"overdrafts": "is not revisable", "routed_topics": "cannot replace rows"}


@dataclass
class Example:
    """One pipeline, the records that it was sent, and the answer computed from them."""

    line: Line
    stack: object
    redis: object
    shop: object
    sent: list = field(default_factory=list)

    def send(self):
        """Send 20 records that have the fields of every example. Some repeat an earlier event."""
        chance, producer = (
            random.Random(len(self.sent)),
            KafkaProducer(bootstrap_servers=self.stack.kafka["bootstrap.servers"]),
        )
        for number in range(len(self.sent), len(self.sent) + 20):
            name = chance.choice("aaaabbc")
            record = {"id": number, "amount": chance.randint(-9, 9), "event_id": f"e{chance.randrange(40)}"}
            record |= dict.fromkeys(["word", "account", "page", "customer", "note"], name)
            self.sent.append(record | {"route": chance.choice(["debits", "credits"])})
            producer.send(self.line.name, json.dumps(self.sent[-1]).encode())
        producer.close()

    def query(self, statement):
        with psycopg.connect(self.stack.ledger_url) as conn:
            return sorted(conn.execute(statement))

    def routed(self):
        records = {topic: read(self.stack.kafka, topic, partitions=1) for topic in ("debits", "credits")}
        return sorted((json.loads(record.value)["id"], topic) for topic in records for record in records[topic])

    def check(self):
        sent, names = self.sent, Counter(record["word"] for record in self.sent)
        match self.line.name:
            case "global_count":
                assert self.query("select n, amount_sum from event_totals") == [
                    (len(sent), sum(r["amount"] for r in sent))
                ]
            case "deduplicated":
                first = {record["event_id"]: record["amount"] for record in reversed(sent)}
                assert (
                    len(first) < len(sent) and dict(self.query("select event_id, amount from unique_events")) == first
                )
            case "word_counts":
                assert dict(self.query("select * from word_histogram")) == Counter(n // 10 for n in names.values())
            case "overdrafts":
                balances, expected = Counter(), []
                for account, amount in ((record["account"], record["amount"]) for record in sent):
                    balances[account] += amount
                    expected += [(account, amount, balances[account])] if amount < 0 > balances[account] else []
                assert expected and self.query("select account, amount, balance from overdrafts") == sorted(expected)
            case "renamed_files":
                rows = json_lines(self.line.holds / "notes")
                assert sorted((row["id"], row["note"]) for row in rows) == [(r["id"], r["note"]) for r in sent]
            case "redis_counters":
                assert {row["page"]: row["n"] for row in counters(self.redis, "views")} == names
            case "mariadb_orders":
                orders = [(record["id"], Decimal(record["amount"])) for record in sent]
                assert in_mariadb(self.shop, "select id, amount from orders order by id") == orders
                assert dict(in_mariadb(self.shop, "select customer, n from totals")) == names
                assert dict(in_mariadb(self.shop, "select customer, id from latest")) == {
                    r["customer"]: r["id"] for r in sent
                }
            case "routed_topics":
                assert self.routed() == [(record["id"], record["route"]) for record in sent]

    def killed(self, points, start):
        """Arm the points and start a run, which Airflow's retries must finish."""
        armed = [self.line.holds / f"{self.line.name}.{point}.armed" for point in points]
        for path in armed:
            path.touch()
        before, run = len(self.sent) - 20, start()

        def has_ended():
            if self.line.name == "routed_topics":
                # The topics are read one after the other, so a commit may fall in between.
                first, second = self.routed(), self.routed()
                assert first != second or len(first) in (before, len(self.sent))
            return self.line._ended(run)

        assert until(f"{armed} are recovered", has_ended, 400) == "success", points
        assert [path.name for path in armed if path.exists()] == []
        self.check()
        return run

    def play(self):
        line = self.line
        line.reset()
        self.send()
        first = self.killed([], line.trigger)
        for callback in CALLBACKS[line.name]:
            self.send()
            if callback == "abort":
                scope = next((line.holds / "notes").glob("*.jsonl")).stem.rpartition("-")[2]
                for orphan in ("1-1-a", "1-1-b"):
                    (line.holds / "notes" / f"{orphan}-{scope}.tmp").touch()
            self.killed([f"{callback}.before", f"{callback}.after"], line.trigger)
        if line.name in REFUSALS:
            line.clear(first)
            assert line.ended(first, 300) == "failed" and REFUSALS[line.name] in line.last_log(first, "begin")
            self.check()
        else:
            callback = {"renamed_files": "replace", "global_count": None, "deduplicated": None}.get(
                line.name, CALLBACKS[line.name][-1]
            )
            self.killed(
                [f"{callback}.before", f"{callback}.after"] if callback else [], lambda: line.clear(first) or first
            )
            revised = f"select txid from ratchet.transactions where pipeline = '{line.name}' and revision = 1"  # noqa: S608
            assert self.query(f"{revised} and state = 'COMMITTED'") == [(1,)]
        return first


@pytest.mark.invariant("I1", "I2", "I3")
def test_every_example_is_exact_after_kills_and_a_clear(scratch, redis_server, shop):
    client, redis = redis_server
    client.flushall()
    mysql = {"host": shop.url, "port": shop.port, "login": shop.login, "password": shop.password, "schema": shop.schema}
    env = {
        "AIRFLOW_CONN_REDIS": json.dumps({"conn_type": "redis", "host": redis.url, "port": redis.port}),
        "AIRFLOW_CONN_SHOP": json.dumps({"conn_type": "mysql", **mysql}),
    }
    with (
        stack_of(scratch / "participants", pipelines=SPECS, more=env) as (stack, holds),
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv(HOLDS, str(holds))
        with psycopg.connect(stack.ledger_url) as conn:
            conn.execute(f"{word_counts.SETUP}; {overdrafts.SETUP}")

        def play(name):
            with Line(name, stack.ledger_url, stack.kafka, stack.airflow_url, holds, SPECS) as line:
                for topic in ("debits", "credits") if name == "routed_topics" else ():
                    line.create_topic(topic)
                run = Example(line, stack, client, shop).play()
                entries = {"redis": {"url": redis.url, "port": redis.port}, "shop": {"url": mysql["host"], **mysql}}
                del entries["shop"]["host"]
                servers = {"RATCHET_KAFKA": json.dumps(stack.kafka), "RATCHET_CONNECTIONS": json.dumps(entries)}
                line.command("verify", name, "--destinations", env=servers, seconds=200)
                if name == "word_counts":
                    assert "update_histogram took" in line.last_log(run, "commit")
                    assert "update_histogram took" in line.command("status", name)

        with ThreadPoolExecutor(3) as pool:
            results = {name: pool.submit(play, name) for name in CALLBACKS}
        assert {name: repr(result.exception()) for name, result in results.items() if result.exception()} == {}
        assert list((holds / "notes").glob("*.tmp")) == []
