"""The guide's opening example with each store that it lists. The output is read from the destination."""

import re
from contextlib import closing
from functools import partial
from importlib.resources import files
from itertools import islice

import duckdb
import pymysql
import pytest
from kafka import KafkaConsumer
from pyiceberg.catalog.sql import SqlCatalog

from ratchet.dev.stack.ports import HOST
from ratchet.testing import Endpoint, Sandbox
from tests import mariadb, s3proxy
from tests.ledger.guides.example import GUIDES, blocks_of, opening, output_of
from tests.source.topics import make_topic
from tests.unit.test_docs import rows, section

from .icebergs import on_postgresql

pytestmark = pytest.mark.slow

PAGE = "destinations.md"
EXAMPLES = {
    re.match(r"\[(.*?)\]", store)[1]: example.strip("`")
    for store, example, _ in rows(section(GUIDES / PAGE, "## Choose a destination"))
}


def using(store):
    """Return the replacements that make the opening example write to this store."""
    example = EXAMPLES[store]
    return {", Table,": f", {example.partition('(')[0]},", EXAMPLES["PostgreSQL"]: example}


@pytest.fixture
def check(postgres):
    def run(store, query, replacements=None, **endpoints):
        edits = using(store) | (replacements or {})
        with opening(PAGE, postgres.ledger_url, edits, query, deliver=True, endpoints=endpoints) as box:
            assert box.verify() == []

    return run


@pytest.fixture
def duck():
    with duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1}) as connection:
        folder = files("duckdb_extension_delta") / "extensions" / f"v{duckdb.__version__}"
        connection.load_extension(f"{folder}/delta.duckdb_extension")
        yield connection


def fetch(cursor, statement):
    cursor.execute(statement)
    return [[column[0] for column in cursor.description], *(list(map(str, row)) for row in cursor.fetchall())]


def test_postgresql(check, elsewhere):
    check("PostgreSQL", partial(output_of, elsewhere.url), warehouse=Endpoint(elsewhere.url))


def test_files(check, duck, tmp_path):
    edits = {"from sales.orders": "from read_csv('/exports/orders/data/**/*.csv')", "/exports": str(tmp_path)}
    check("Files", partial(fetch, duck), edits)


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("argument", ["to", "into"])
def test_delta_lake(argument, check, duck, tmp_path):
    edits = {"to=": f"{argument}=", "from sales.orders": "from delta_scan('/lake/orders')", "/lake": str(tmp_path)}
    check("Delta Lake", partial(fetch, duck), edits)


@pytest.mark.all
def test_iceberg(check, duck, elsewhere, tmp_path):
    properties = on_postgresql(elsewhere.url, tmp_path)

    def query(statement):
        with closing(SqlCatalog("lakehouse", **properties)) as catalog:
            duck.register("scanned", catalog.load_table("sales.orders").scan().to_arrow())
        duck.execute("create schema sales; create table sales.orders as from scanned")
        return fetch(duck, statement)

    check("Iceberg", query, lakehouse=Endpoint("", extra=properties))


@pytest.mark.all
def test_object_store(check, duck, bucket, tmp_path):
    def query(statement):
        # DuckDB's extension for S3 is not installed, so it reads a copy of the bucket.
        for key in bucket.keys():  # noqa: SIM118 (not a dict)
            if not key.endswith("/"):
                (tmp_path / key).parent.mkdir(parents=True, exist_ok=True)
                (tmp_path / key).write_bytes(bucket.ask("GET", key).content)
        return fetch(duck, statement.replace("sales.orders", f"delta_scan('{tmp_path}/lake/orders')"))

    store = Endpoint(bucket.endpoint, s3proxy.LOGIN, s3proxy.PASSWORD, {"endpoint_url": bucket.endpoint})
    check("Delta Lake in S3", query, {"s3://bucket": f"s3://{bucket.name}"}, lakes=store)


@pytest.mark.all
def test_mariadb(check, scratch):
    with mariadb.MariaDB(scratch / f"mariadb-{scratch.name}", for_debezium=False) as server:
        server.run("create database shop")
        shop = Endpoint(HOST, "debezium", mariadb.PASSWORD, port=server.port, schema="shop")
        with pymysql.connect(
            host=HOST, port=shop.port, user=shop.login, password=shop.password, database="shop"
        ) as conn:
            check("MySQL", partial(fetch, conn.cursor()), {"from sales.": "from "}, shop=shop)


@pytest.mark.all
def test_kafka(postgres, kafka_properties):
    topic, brokers = make_topic(kafka_properties), kafka_properties["bootstrap.servers"]
    spec, records, *_ = blocks_of(PAGE, replacements=using("Kafka") | {"orders-out": topic})
    (output,) = blocks_of(PAGE, "## Kafka")
    with Sandbox(spec.spec(), postgres.ledger_url, deliver=True, endpoints={"ratchet_kafka": Endpoint(brokers)}) as box:
        box.commit(records.records())
    options = {"auto_offset_reset": "earliest", "isolation_level": "read_committed", "consumer_timeout_ms": 30_000}
    with closing(KafkaConsumer(topic, bootstrap_servers=brokers, **options)) as consumer:
        received = [[each.key.decode(), each.value.decode()] for each in islice(consumer, len(records.records()))]
    assert [["key", "value"], *received] == output.table()
