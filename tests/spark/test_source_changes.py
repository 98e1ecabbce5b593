"""Real Debezium, a spec from `ratchet init`, and only the remedies that `ratchet status` prints."""

# SQL here contains only the names in TABLES.
# ruff: noqa: S608

import json
import os
import re
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from uuid import uuid4

import pytest
from typer.testing import CliRunner

from ratchet import cli
from ratchet.commands import context
from ratchet.spec.loading import load_pipeline
from tests.apicurio import Apicurio
from tests.kafka.test_init import init as init
from tests.ledger.mirrors.remedies import Remedies
from tests.mariadb import PASSWORD, MariaDB
from tests.until import until

from .connector import Connector, in_avro, logical, of_mysql, of_postgres
from .routed import drain, drain_with_loss, faults, query
from .test_debezium import source as source

pytestmark = [pytest.mark.all, pytest.mark.timeout(900)]


@dataclass
class Change:
    """What happens to a table whose column `v` has this type."""

    type: str
    cause: str | None
    statements: str
    events: int = 1


TABLES = {
    "healthy": Change("int", None, "update {} set v = 9 where id = 1"),
    "missed": Change("int", "missed_deletions", "update {} set v = 9 where id = 1"),
    "emptied": Change("int", "truncated", "truncate {}; insert into {} values (7, 7, 7)", events=2),
    "extended": Change(
        "int", "added_column", "alter table {} add tier int default 5; insert into {} values (7, 7, 7, 6)"
    ),
    "widened": Change("float4", "changed_type", "RETYPE float8; insert into {} values (7, 7, 1234567.89)"),
    "rescaled": Change("decimal(9,2)", "changed_type", "RETYPE decimal(12,4); insert into {} values (7, 7, 0.0001)"),
    "retyped": Change("int", "changed_type", "RETYPE text; insert into {} values (7, 7, 'seven')"),
    "renamed": Change(
        "int not null", "renamed_column", "alter table {} rename column v to cost; insert into {} values (7, 7, 7)"
    ),
    "large": Change("text", None, "update {} set n = 9 where id = 1"),
    "rekeyed": Change("text", "unavailable_value", "update {} set id = 9 where id = 1", events=3),
}
ROWS = 6


@pytest.fixture(scope="module")
def worker(postgres, kafka, tmp_path_factory):
    logical(postgres)
    worker = Connector(tmp_path_factory.mktemp("worker") / "connect", kafka.kafka, None, "worker")
    try:
        worker.start()
        yield worker
    finally:
        worker.kill()


def ratchet(*arguments):
    result = CliRunner().invoke(cli.app, arguments, catch_exceptions=False)
    print(f"$ ratchet {' '.join(arguments)}\n{'' if '--json' in arguments else result.output}")
    assert result.exit_code == 0
    return result.stdout


def reported():
    (status,) = json.loads(ratchet("status", "shop", "--json"))
    return sorted((each["topic"].rpartition(".")[2], each["cause"]) for each in status["source_differences"])


def signal_settings(rig, signals):
    return {
        "signal.enabled.channels": "kafka",
        "signal.kafka.topic": signals,
        "signal.kafka.bootstrap.servers": rig.kafka["bootstrap.servers"],
        "signal.poll.interval.ms": "200",
    }


def normalized(rows):
    """MariaDB's client returns text, and a mirror's decimals can have more digits than the source's."""
    return [[Decimal(str(cell)) if re.fullmatch(r"[\d.]+", str(cell)) else cell for cell in row] for row in rows]


@pytest.mark.parametrize(
    ("database", "encoding", "partitions"),
    [("postgres", "json", 2), ("mariadb", "json", 1), ("postgres", "avro", 1), ("postgres", "flattened", 1)],
)
def test_printed_remedies_restore_equal_tables(
    worker, rig, source, init, tmp_path, monkeypatch, database, encoding, partitions
):
    prefix, signals, is_postgres = f"shop_{uuid4().hex[:8]}", rig.topic(), database == "postgres"
    schema = "public" if is_postgres else "shop"
    # The flattening transformation drops truncations and deletions.
    dropped = ("emptied", "rekeyed") if encoding == "flattened" else ()
    tables = {name: each for name, each in TABLES.items() if name not in dropped}
    topics = {name: f"{prefix}.{schema}.{name}" for name in tables}
    settings = {
        "skipped.operations": "none",
        **signal_settings(rig, signals),
        "topic.creation.default.partitions": str(partitions),
    }
    options, expected_events = [], 0

    def await_events(count):
        nonlocal expected_events
        expected_events += count

        def published():
            return sum(sum(ends.values()) for ends in rig.client.stable_of(list(topics.values())).values())

        until(f"{expected_events} events are published", lambda: published() >= expected_events, 60)

    def connector(name):
        """A connector with another name has no offsets, so it takes a new snapshot."""
        own = of_postgres(source, name) if is_postgres else of_mysql(mariadb.port, PASSWORD, "shop", rig.kafka)
        return worker.another(prefix, {**own, **settings, "schema.history.internal.kafka.topic": name}, name)

    with ExitStack() as stack:
        if is_postgres:
            execute = partial(query, source)
        else:
            mariadb = stack.enter_context(MariaDB(tmp_path / prefix))
            mariadb.run("create database shop")
            execute = mariadb.run
        if encoding == "avro":
            registry = stack.enter_context(Apicurio(tmp_path / "registry")).endpoint
            settings, options, rig.endpoints = settings | in_avro(registry), ["--registry", "r"], {"r": registry}
            monkeypatch.setenv(context.CONNECTIONS, json.dumps({"r": {"url": registry.url}}))
            context.variables.cache_clear()
        if encoding == "flattened":
            settings |= {
                "transforms": "flat",
                "transforms.flat.type": "io.debezium.transforms.ExtractNewRecordState",
                "transforms.flat.add.fields": "op,source.snapshot,source.lsn",
            }
        for name, change in tables.items():
            execute(f"create table {schema}.{name} (id int primary key, n int, v {change.type})")
            execute(f"insert into {schema}.{name} values " + ", ".join(f"({n}, {n}, {n})" for n in range(1, ROWS + 1)))
        for name in tables.keys() & {"large", "rekeyed"}:
            if is_postgres:
                execute(f"alter table {name} alter v set storage external")
            execute(f"update {schema}.{name} set v = repeat('large', 3000)")

        with connector(f"{prefix}_first"):
            await_events(ROWS * len(tables))
        ratchet("init", "shop", "--pattern", rf"{prefix}\.{schema}\..*", *options)
        ratchet("migrate", "shop")
        spec = load_pipeline("shop")
        drain(rig, spec)
        assert reported() == []

        execute(f"delete from {schema}.missed where id = 2")
        stack.enter_context(connector(f"{prefix}_second"))
        await_events(ROWS * len(tables) - 1)
        drain_with_loss(rig, spec, "omits 1 row of sink 'shop.missed'")
        assert reported() == [("missed", "missed_deletions")]
        retype = "alter table {} alter v type" if is_postgres else "alter table {} modify v"
        for name, change in tables.items():
            execute(change.statements.replace("RETYPE", retype).replace("{}", f"{schema}.{name}"))
        await_events(sum(change.events for change in tables.values()))
        # MariaDB logs whole rows, and a truncation can be applied if the topic has one partition.
        applied = {"rekeyed": not is_postgres, "emptied": partitions == 1}
        differing = [name for name, each in tables.items() if each.cause and not applied.get(name)]
        halts = {"rekeyed": "lacks the unchanged large value", "emptied": "is a truncation"}
        drain_with_loss(rig, spec, "was rejected", *(halts[name] for name in halts if name in differing))
        remedies = Remedies(spec).follow(ratchet("status", "shop"))
        assert reported() == sorted((name, tables[name].cause) for name in differing)
        verified = CliRunner().invoke(cli.app, ["verify", "shop"], catch_exceptions=False)
        assert (verified.exit_code, verified.stdout.count(" FROM SOURCE: ")) == (3, len(differing))

        spec = sys.modules[f"{os.environ['RATCHET_PIPELINES']}.shop"].PIPELINE = remedies.spec
        assert remedies.migrate
        assert "`ratchet release " in ratchet("migrate", "shop")
        for topic in remedies.full_identity:
            execute(f"alter table {topic.partition('.')[2]} replica identity full")
        names = [topic.partition(".")[2] for topic in sorted(remedies.snapshots)]
        signal = {"type": "execute-snapshot", "data": {"type": "blocking", "data-collections": names}}
        rig.send(signals, json.dumps(signal).encode(), keys=[prefix.encode()])
        await_events(sum(len(execute(f"select id from {name}")) for name in names))
        execute(f"update {schema}.large set n = 10 where id = 2")
        await_events(1)
        drain(rig, spec)

        def assert_equal_tables():
            output = ratchet("status", "shop")
            assert reported() == [] and "SCHEMA DRIFT" not in output and "GIVEN UP" not in output
            assert len(spec.routes) == len(tables)
            for route in spec.routes:
                (sink,), table = route.sinks, route.source.name.partition(".")[2]
                columns = ", ".join(each.name for each in sink.needed if each.name in ("id", "n", "v", "tier"))
                copy = query(rig.ledger.url, f"select {columns} from {sink.name} order by id")
                assert normalized(copy) == normalized(execute(f"select * from {table} order by id")), table
            return output

        (replay,) = re.findall(r"`ratchet (replay shop --stale.*?)`", assert_equal_tables())
        (obsolete,) = re.findall(r"`ratchet (release shop --from.*?)`", ratchet("status", "shop"))
        ratchet(*obsolete.replace("…", "reloaded").split())
        drain(rig, spec)
        assert query(rig.ledger.url, "select error from ratchet.dead_letters") == []
        assert_equal_tables()
        ratchet(*replay.replace("…", "changed").split())
        drain(rig, spec)
        assert "STALE" not in assert_equal_tables()
        assert faults(rig, spec) == []
