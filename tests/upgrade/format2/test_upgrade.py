"""The current code continues where version 0.1.0 stopped, and no row is lost or duplicated."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import psycopg
import pytest

from ratchet.commands import context as command
from ratchet.dev.stack import Stack
from ratchet.errors import Halted
from ratchet.ledger.connection import Ledger
from ratchet.source.kafka import Kafka
from ratchet.spark.engine import session_for
from tests.databases import Databases
from tests.upgrade.releases import FORMAT_2, LOCAL_SPARK, extract, python

from . import records
from .pipelines import TOPIC
from .readers import Deployment
from .tasks import DagRun, ratchet

pytestmark = [pytest.mark.all, pytest.mark.timeout(1200)]

OWN_TABLE = """create table own_orders (id bigint not null, customer text not null, amount numeric(12, 2),
_txid bigint, _topic text, _partition integer, _offset bigint, _n integer)"""
STATES = """select pipeline, txid, revision, state, halted_at is not null from ratchet.transactions
where txid > 0 order by pipeline, txid, revision"""
OLD_STATES = [
    ("feed", 1, 0, "COMMITTED", False),
    ("feed", 2, 0, "OPEN", True),
    ("feed", 3, 0, "PREPARED", False),
    ("latest", 1, 0, "COMMITTED", False),
    ("latest", 2, 0, "PREPARED", False),
    ("orders", 1, 0, "COMMITTED", False),
    ("orders", 1, 1, "COMMITTED", False),
    ("orders", 2, 0, "VOIDED", False),
    ("orders", 3, 0, "COMMITTED", False),
    ("orders", 4, 0, "COMMITTED", False),
    ("orders", 5, 0, "PREPARED", False),
    ("orders", 6, 0, "OPEN", False),
]
EVENTS = "select pipeline, txid, revision, seq, hash from ratchet.events"


@pytest.fixture
def deployment(
    databases: Databases, kafka_properties: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Deployment]:
    """A deployment that version 0.1.0 has written with its own Spark driver and workers."""
    partitions = {TOPIC: 2, "upgrade-feed": 1, "upgrade-totals": 1, "upgrade-largest": 1}
    with Kafka(kafka_properties) as kafka:
        kafka.admin.create_topics({t: {"num_partitions": n, "replication_factor": 1} for t, n in partitions.items()})
    with databases.made() as ledger_url, databases.made() as warehouse_url:
        deployment = Deployment(tmp_path, ledger_url, warehouse_url, kafka_properties["bootstrap.servers"])
        connections = {"warehouse": {"url": warehouse_url}, "lakehouse": {"url": "", "extra": deployment.catalog}}
        environment = {
            "UPGRADE_HOME": str(tmp_path),
            "RATCHET_PIPELINES": f"{__package__}.pipelines",
            "RATCHET_LEDGER_URL": ledger_url,
            "RATCHET_KAFKA": json.dumps(kafka_properties),
            "RATCHET_CONNECTIONS": json.dumps(connections),
        }
        with psycopg.connect(ledger_url) as conn:
            conn.execute(OWN_TABLE)
        python(
            extract(FORMAT_2, tmp_path / "release", "include/ratchet"),
            *("-m", f"{__package__}.old_deployment"),
            **LOCAL_SPARK,
            **environment,
        )
        for name, value in environment.items():
            monkeypatch.setenv(name, value)
        command.variables.cache_clear()
        yield deployment


@pytest.fixture
def run(
    deployment: Deployment, spark_connect: Stack, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[..., DagRun]]:
    """Creates DAG runs of the current code."""
    monkeypatch.setenv("RATCHET_SPARK", spark_connect.spark)
    with Ledger(deployment.ledger_url) as ledger:
        yield partial(DagRun, ledger, partial(session_for, url=spark_connect.spark))


def test_upgrade_from_version_0_1(deployment: Deployment, run: Callable[..., DagRun]) -> None:
    assert deployment.query(STATES) == OLD_STATES
    old_events = set(deployment.query(EVENTS))

    ratchet("migrate")
    assert deployment.query(STATES) == OLD_STATES
    check_orders(deployment, [1, 3, 4], refunded=[1], delivered=[1, 3])
    check_feed(deployment, [1])

    # verify reports destinations that are behind, so the pending delivery comes first.
    run("orders", "4").deliver()
    for pipeline in ("orders", "feed", "latest"):
        ratchet("verify", pipeline, "--destinations")

    # Prepared work commits without a Spark job: by its own deferred task, or by a run that adopts it.
    run("orders", "5").commit()
    check_orders(deployment, [1, 3, 4, 5], refunded=[1])
    assert run("latest", "adopt").complete() == []
    assert deployment.read("latest") == records.expected_latest([1, 2])

    # The open transaction keeps its vote. The rows written without a vote do not count.
    assert run("orders", "adopt").complete() == [1]
    check_orders(deployment, [1, 3, 4, 5, 6], refunded=[1])

    # The halt holds until an operator lifts it. The prepared successor then commits in the same group.
    with pytest.raises(Halted):
        run("feed", "refused").begin()
    ratchet("retry", "feed")
    run("feed", "adopt").complete()
    check_feed(deployment, [1, 2, 3])

    # Every result so far has the current code hash, so none is skipped.
    *_, recomputed = json.loads(ratchet("verify", "orders", "--recompute", "--json"))
    assert recomputed["checked"] == 5, recomputed

    # Replay an old transaction, one that was revised before, and the voided one.
    records.refund_file(3).touch()
    run("orders", "3", clear_number=1).complete()
    records.refund_file(1).unlink()
    ratchet("replay", "orders", "--from", "1", "--to", "2", "--voided", "--reason", "correction")
    run("orders", "first replay").complete()
    run("orders", "second replay").complete()

    records.publish(7)
    for pipeline in ("orders", "feed", "latest"):
        run(pipeline, "new").complete()
        ratchet("verify", pipeline, "--destinations")
    check_orders(deployment, range(1, 8), refunded=[3])
    check_feed(deployment, range(1, 8))
    assert deployment.read("latest") == records.expected_latest(range(1, 8))
    assert old_events < set(deployment.query(EVENTS))


def check_orders(
    deployment: Deployment, batches: Sequence[int], refunded: Sequence[int], delivered: Sequence[int] = ()
) -> None:
    """Compare every sink and destination of `orders`; `delivered` is given if the destinations are behind."""
    for location in ("sink", "table", "delta", "iceberg", "files", "keyed topic"):
        orders = records.expected_orders(batches if location == "sink" else delivered or batches, refunded)
        if location != "keyed topic":
            assert deployment.read("orders", location) == Counter(orders), location
        if location != "files":
            assert deployment.read("totals", location) == records.expected_totals(orders), location
            assert deployment.read("largest", location) == records.expected_largest(orders), location
    assert deployment.read("own_orders") == Counter(records.expected_orders(batches, refunded))
    check_dead_letters(deployment, "orders", batches)


def check_feed(deployment: Deployment, batches: Sequence[int]) -> None:
    for location in ("sink", "topic"):
        assert deployment.read("feed", location) == Counter(records.expected_orders(batches)), location
    check_dead_letters(deployment, "feed", batches)


def check_dead_letters(deployment: Deployment, pipeline: str, batches: Sequence[int]) -> None:
    letters = deployment.query("select key, value from ratchet.dead_letters where pipeline = %s", pipeline)
    malformed = [(b"0", b"malformed %d" % batch) for batch in batches]
    tombstones = [(records.deleted_in(batch).encode(), None) for batch in batches]
    assert Counter(letters) == Counter(malformed + tombstones)
