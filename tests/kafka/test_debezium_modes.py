"""The recommended spec reproduces the source table from the real connector's records, in every mode."""

# ruff: noqa: S608 (statements are built from constants)

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import time
from decimal import Decimal
from functools import partial
from threading import Event
from uuid import uuid4

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.types.json import set_json_loads
from psycopg.types.string import TextLoader

from ratchet import Debezium, KafkaConnect, Pipeline, Topic, Upsert
from ratchet.dev.stack import Stack
from ratchet.errors import UnappliedChange
from ratchet.operate.migrate import migrate
from ratchet.source.kafka import Kafka
from ratchet.testing import Record, run
from tests.apicurio import Apicurio
from tests.formats.recording import sent
from tests.mariadb import PASSWORD, MariaDB
from tests.spark.conftest import rig, session
from tests.spark.connector import Connector, in_avro, logical, of_mysql, of_postgres
from tests.spark.test_cut_logs import drain
from tests.until import until

from .debezium_columns import INFINITE, MARIADB, POSTGRES

__all__ = ["rig", "session"]
pytestmark = [pytest.mark.all, pytest.mark.timeout(900)]

MODES = [
    ("postgres", "precise", "adaptive", "bytes", None),
    ("postgres", "string", "isostring", "hex", None),
    ("postgres", "double", "connect", "base64", None),
    ("postgres", "precise", "nanoseconds", "base64-url-safe", None),
    ("postgres", "precise", "adaptive_time_microseconds", "bytes", "registry"),
    ("postgres", "string", "microseconds", "hex", "registry"),
    ("mariadb", "precise", "adaptive_time_microseconds", "bytes", None),
    ("mariadb", "string", "connect", "hex", None),
    ("mariadb", "double", "adaptive_time_microseconds", "base64-url-safe", "registry"),
]


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    return tmp_path_factory.mktemp("debezium")


@pytest.fixture(scope="module")
def registry(home):
    with Apicurio(home / "registry") as server:
        yield server.endpoint


@pytest.fixture(scope="module")
def sources(home, scratch, kafka):
    """{database: (a function that runs SQL, the connector's settings, the schema)}."""
    with Stack(scratch / "changes", {"postgres"}) as postgres, MariaDB(home / f"mariadb-{uuid4().hex[:8]}") as mariadb:
        logical(postgres)
        mariadb.run("create database shop")
        with psycopg.connect(postgres.ledger_url, autocommit=True) as conn:

            def execute(statement):
                cursor = conn.execute(statement)
                return cursor.fetchall() if cursor.description else []

            settings = of_mysql(mariadb.port, PASSWORD, "shop", kafka.kafka)
            yield {
                "postgres": (execute, of_postgres(postgres.ledger_url, "changes"), "public"),
                "mariadb": (lambda statement: mariadb.run(f"use shop; {statement}"), settings, "shop"),
            }


@pytest.fixture(scope="module")
def worker(home, kafka, sources):
    connector = Connector(home / "connect", kafka.kafka, sources["postgres"][1], "idle", table_include_list="none")
    try:
        connector.start()
        yield connector
    finally:
        connector.kill()


def replicate(rig, name, source, columns):
    """Load the topic into a new PostgreSQL table, and return its rows."""
    sink = Upsert(name, key="id bigint", columns=columns)
    spec = Pipeline(name=name, source=source, sinks=[sink])
    migrate(rig.ledger.url, [spec])
    drain(rig, spec, name)
    with psycopg.connect(rig.ledger.url, row_factory=dict_row) as conn:
        conn.adapters.register_loader("uuid", TextLoader)
        set_json_loads(partial(json.loads, parse_float=Decimal), conn)
        assert conn.execute("select error from ratchet.dead_letters").fetchall() == []
        rows = conn.execute(f"select * from {name} order by id").fetchall()
    return [{column.name: comparable(row[column.name]) for column in sink.declared} for row in rows]


def comparable(value):
    return value.isoformat("microseconds") if isinstance(value, time) else value


@pytest.mark.parametrize(("database", "decimals", "times", "binaries", "avro"), MODES)
def test_the_sink_equals_the_source(rig, worker, sources, kafka, registry, database, decimals, times, binaries, avro):
    execute, settings, schema = sources[database]
    columns = MARIADB if database == "mariadb" else POSTGRES | INFINITE
    table = f"t{uuid4().hex[:8]}"
    topic = f"{table}.{schema}.{table}"
    definitions = ", ".join(f"{name} {column[0]}" for name, column in columns.items())
    literals = ", ".join(column[1] for column in columns.values())
    execute(f"create table {table} (id bigint primary key, version int, {definitions})")
    execute(f"create table {table}_signals (id varchar(64) primary key, type varchar(32), data varchar(2048))")
    execute(f"insert into {table} values " + ", ".join(f"({key}, 0, {literals})" for key in range(8)))
    with Kafka(kafka.kafka) as client:
        client.admin.create_topics({topic: {"num_partitions": 1, "replication_factor": 1}})

    declared = ", ".join(["version int", *(f"{name} {column[2]}" for name, column in columns.items())])
    options = {"decimals": decimals, "binaries": binaries, "infinity": "clamp", "registry": avro}
    source = Topic(topic, key=KafkaConnect("id bigint not null", registry=avro), value=Debezium(declared, **options))
    keys_only = Pipeline(
        name="p",
        source=Topic(topic, key=source.key, value=Debezium("version int", envelope="op string", registry=avro)),
        sinks=[Upsert("o", key="id bigint", columns="version int, op string")],
    )

    rig.endpoints = {"registry": registry}

    def operations(key):
        result = run(keys_only, [Record(value, key) for key, value in sent(kafka, topic)], endpoints=rig.endpoints)
        return [row["op"] for row in result.given["o"] if row["id"] == key]

    def write():
        while not done.wait(0.05):
            execute(f"update {table} set version = version + 1 where id in (1, 5)")

    settings = settings | (in_avro(registry) if avro else {})
    settings |= {
        "slot.name": table,
        "schema.history.internal.kafka.topic": f"history-{table}",
        "table.include.list": f"{schema}.{table}.*",
        "signal.data.collection": f"{schema}.{table}_signals",
        "incremental.snapshot.chunk.size": "4",
        "poll.interval.ms": "50",
        "decimal.handling.mode": decimals,
        "time.precision.mode": times,
        "binary.handling.mode": binaries,
    }
    done = Event()
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            with worker.another(table, settings):
                until("the initial snapshot is published", lambda: operations(7) == ["r"])
                execute(f"delete from {table} where id = 2")
                execute(f"update {table} set id = -3 where id = 3")
                history = len(sent(kafka, topic))
                signal = f'{{"data-collections": ["{schema}.{table}"]}}'
                execute(f"insert into {table}_signals values ('1', 'execute-snapshot', '{signal}')")
                until("the incremental snapshot is published", lambda: operations(7) == ["r", "r"])
                done.set()
                writer.result()
                execute(f"insert into {table} values (99, 0, {literals})")
                until("the last change is published", lambda: operations(99))
        finally:
            done.set()

    values = {name: column[3] for name, column in columns.items()}
    versions = execute(f"select id, version from {table} order by id")
    expected = [{"id": int(key), "version": int(version), **values} for key, version in versions]
    assert replicate(rig, "original", source, declared) == expected
    # The documented repair: a new sink needs nothing from before the second snapshot.
    assert replicate(rig, "repaired", source.model_copy(update={"begin": {0: history}}), declared) == expected


@pytest.mark.parametrize("database", ["postgres", "mariadb"])
def test_routed_tables_bit_strings_and_truncations(worker, sources, kafka, database):
    execute, settings, schema = sources[database]
    name = f"t{uuid4().hex[:8]}"
    topic, shards = f"{name}.routed", [f"{name}_east", f"{name}_west"]
    for table in shards:
        execute(f"create table {table} (id bigint primary key, flags bit(16))")
        execute(f"insert into {table} values (1, b'0001001000110100')")
    with Kafka(kafka.kafka) as client:
        client.admin.create_topics({topic: {"num_partitions": 1, "replication_factor": 1}})
    settings = settings | {
        "slot.name": name,
        "schema.history.internal.kafka.topic": f"history-{name}",
        "table.include.list": f"{schema}.{name}.*",
        "skipped.operations": "none",
        "transforms": "route",
        "transforms.route.type": "io.debezium.transforms.ByLogicalTableRouter",
        "transforms.route.topic.regex": ".*_(east|west)",
        "transforms.route.topic.replacement": topic,
    }
    with worker.another(name, settings):
        until("the snapshot is published", lambda: len(sent(kafka, topic)) == 2, 180)
        execute(f"update {shards[1]} set flags = b'0000000100000010'")
        execute(f"truncate table {shards[0]}")
        until("the changes are published", lambda: len(sent(kafka, topic)) == 4, 180)
    records = [Record(value, key) for key, value in sent(kafka, topic)]

    def load(records, source_key, sink_key):
        source = Topic(topic, key=KafkaConnect(source_key), value=Debezium("flags int"))
        return run(Pipeline(name="p", source=source, sinks=[Upsert("o", key=sink_key, columns="flags int")]), records)

    incomplete = load(records, "id bigint", "id bigint")
    assert incomplete["o"] == [] and "__dbz__physicalTableIdentifier" in incomplete.dead_letters[0]
    keys = 'id bigint, shard string from "__dbz__physicalTableIdentifier"', "id bigint, shard string"
    assert [row["flags"] for row in load(records[:3], *keys)["o"]] == [0x1234, 0x0102]
    with pytest.raises(UnappliedChange, match="offset 3 is a truncation.*other source tables"):
        load(records, *keys)
