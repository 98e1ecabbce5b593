"""A filtered mirror and its totals equal the same query on a PostgreSQL table, through Debezium and Airflow."""

import json
import random
import re
import shlex

import psycopg
import pytest
from kafka import KafkaProducer

from ratchet.dev.stack import Stack
from ratchet.formats.connect.config import PLACEHOLDER
from ratchet.source.kafka import Kafka
from tests.spark.connector import Connector, logical, of_postgres
from tests.spark.routed import query
from tests.until import until

from .line import Line

pytestmark = [pytest.mark.all, pytest.mark.timeout(1800)]

NAME, TOPIC, SIGNALS = "mirrored", "mirrored.public.orders", "mirrored-signals"
ROWS = "select id, region, status, amount, md5(body) from {} order by id"
OPEN_ORDERS = "(select * from orders where status = 'open') open_orders"


class Source:
    """A table with the default replica identity, whose `body` is too large to be stored in its row."""

    def __init__(self, conn: psycopg.Connection, seed: int):
        self.conn, self.random = conn, random.Random(seed)
        self.events = 0
        """The number of records that the connector must have published."""
        conn.execute("create table orders (id bigint primary key, region text, status text, amount bigint, body text)")

    def ids(self, status: str | None = None) -> list[int]:
        rows = self.conn.execute("select id, status from orders order by id")
        return [key for key, own in rows if status in (None, own)]

    def insert(self) -> None:
        key = self.random.choice(sorted({*range(40)} - {*self.ids()}))
        region, status = self.random.choice(["north", "south"]), self.random.choice(["open"] * 4 + ["paid"])
        row = [key, region, status, self.random.randrange(100), self._body()]
        self.conn.execute("insert into orders values (%s, %s, %s, %s, %s)", row)
        self.events += 1

    def update(self, key: int, **values: object) -> None:
        self.conn.execute(
            "update orders set region = coalesce(%(region)s, region), status = coalesce(%(status)s, status), "
            "amount = coalesce(%(amount)s, amount), body = coalesce(%(body)s, body) where id = %(id)s",
            dict.fromkeys(["region", "status", "amount", "body"]) | values | {"id": key},
        )
        self.events += 1

    def truncate(self) -> None:
        self.conn.execute("truncate orders")
        self.events += 1

    def change(self, count: int) -> None:
        """Make random changes that have a right result: an order is only reopened with a new body."""
        for _ in range(count):
            keys, dice = self.ids(), self.random.random()
            if len(keys) < 4 or dice < 0.25:
                self.insert()
                continue
            key = self.random.choice(keys)
            if dice < 0.35:
                self.conn.execute("delete from orders where id = %s", [key])
                self.events += 2  # A tombstone follows the deletion.
            elif dice < 0.45:
                self.update(key, status="paid")
            elif dice < 0.6:
                self.update(key, status="open", body=self._body())
            else:
                self.update(key, region=self.random.choice(["north", "south"]), amount=self.random.randrange(100))

    def _body(self) -> str:
        return self.random.randbytes(4000).hex()


@pytest.fixture
def stack(whole):
    return whole[0]


@pytest.fixture
def line(whole, stack):
    with Line(NAME, stack.ledger_url, stack.kafka, stack.airflow_url, whole[1]) as line:
        for topic in (TOPIC, SIGNALS):
            line.create_topic(topic)
        line.reset()
        yield line


@pytest.fixture
def source(stack, line, scratch, tmp_path):
    # It has its own server, because enabling logical decoding restarts PostgreSQL.
    with Stack(scratch / "mirrored-source", {"postgres"}) as server:
        logical(server)
        settings = of_postgres(server.ledger_url, NAME) | {
            "skipped.operations": "none",
            "signal.enabled.channels": "kafka",
            "signal.kafka.topic": SIGNALS,
            "signal.kafka.bootstrap.servers": stack.kafka["bootstrap.servers"],
        }
        connector = Connector(tmp_path / "connect", stack.kafka, settings, NAME)
        with psycopg.connect(server.ledger_url, autocommit=True) as conn:
            source = Source(conn, seed=1)
            for _ in range(8):
                source.insert()
            try:
                connector.start()
                yield source
            finally:
                connector.kill()


def test_mirror_equals_the_query_on_the_source(stack, line, source):
    def ratchet(command, status=0):
        env = {"RATCHET_KAFKA": json.dumps(stack.kafka), "RATCHET_SPARK": stack.spark}
        arguments = shlex.split(command.replace("…", "test"))
        return " ".join(line.command(*arguments, env=env, seconds=600, status=status).split())

    def load(state="success"):
        with Kafka(stack.kafka) as kafka:
            until("the changes are published", lambda: kafka.offsets(TOPIC).stable[0] == source.events, 180)
        run = line.trigger()
        assert line.ended(run, 600) == state, line.note(run)
        until("no run is active", lambda: not line.active(), 600)
        return run

    def assert_equal_tables():
        expected = source.conn.execute(ROWS.format(OPEN_ORDERS)).fetchall()
        assert expected and query(stack.ledger_url, ROWS.format("mirrored_orders")) == expected
        totals = source.conn.execute(
            "select region, sum(amount), count(*) from orders where status = 'open' group by 1"
        )
        assert sorted(query(stack.ledger_url, "select region, amount_sum, n from mirrored_totals")) == sorted(totals)

    def replay(first, last):
        ratchet(f"replay {NAME} --from {first} --to {last} --reason …")
        until("the replays are committed", lambda: load() and not line.unfinished(), 600)
        assert all(line.states_of(txid)[1:] == ["COMMITTED"] for txid in range(first, last + 1))

    load()
    assert_equal_tables()
    source.change(30)
    load()
    assert_equal_tables()
    source.change(8)
    source.truncate()
    source.change(20)
    load()
    assert_equal_tables()
    source.change(15)
    closed = source.ids("open")[0]
    source.update(closed, status="paid")
    load()
    assert_equal_tables()
    assert sum(PLACEHOLDER.encode() in (value or b"") for *_, value in line.topic(TOPIC)) > 10
    replay(2, 3)
    assert_equal_tables()

    # The order enters the filter again, and neither its event nor the sink has its body.
    offset = source.events
    source.update(closed, status="open")
    source.insert()
    note = line.note(load("failed"))
    assert f"record {TOPIC}-0 offset {offset} lacks the unchanged large value of column body" in note
    assert "REPLICA IDENTITY to FULL" in note and "snapshot the source table" in note and line.head() == 4
    source.conn.execute("alter table orders replica identity full")
    (accept,) = re.findall("`ratchet (accept-loss .*?)`", note)
    ratchet(accept)
    load()
    status = ratchet(f"status {NAME}")
    assert line.head() == 5 and "rows are missing" in status and "`execute-snapshot` signal" in status
    assert "rows are missing" in ratchet(f"verify {NAME}", status=3)
    signal = {"type": "execute-snapshot", "data": {"type": "blocking", "data-collections": ["public.orders"]}}
    producer = KafkaProducer(bootstrap_servers=stack.kafka["bootstrap.servers"])
    producer.send(SIGNALS, json.dumps(signal).encode(), NAME.encode()).get(60)
    producer.close()
    source.events += len(source.ids())
    load()
    assert_equal_tables()

    # The same change no longer stops the pipeline.
    source.update(source.ids("paid")[0], status="open")
    source.change(10)
    load()
    assert_equal_tables()
    assert "FROM SOURCE" not in ratchet(f"status {NAME}") and not line.dead_letters()
    assert f"ok recomputed transactions: {line.head()} checked" in ratchet(f"verify {NAME} --recompute")
