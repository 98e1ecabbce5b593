"""Every kind of destination survives a failover, by itself or through the runbook."""

from contextlib import ExitStack, contextmanager
from itertools import dropwhile
from threading import Event, Lock
from uuid import uuid4

import pytest
from sqlalchemy import event

from ratchet.dev.stack.ports import HOST
from ratchet.errors import LedgerUnreachable, MarkMoved, NotRevisable
from ratchet.operate.delivery.destinations import How, attach, detach
from ratchet.testing import Endpoint
from tests.ledger.periods.sales import AUDIT, at
from tests.mariadb import PASSWORD, MariaDB
from tests.operations.stores import Site
from tests.until import until

from .load import COPY, DIRECT, TOTALS, Load

pytestmark = [pytest.mark.all, pytest.mark.timeout(1200)]

REVISABLE = {
    COPY: ["Table", "Parquet files", "Iceberg"],
    TOTALS: ["SqlTable", "DeltaLake", "KafkaTopic"],
    DIRECT: ["Parquet files", "DeltaLake", "Iceberg", "TwoPhase"],
}
TOPICS = {COPY: ["KafkaTopic"], TOTALS: ["Table"], DIRECT: ["KafkaTopic", "Parquet files"]}
COPIES = {COPY: ["KafkaTopic", "DeltaLake"], TOTALS: ["Table"], DIRECT: []}
"""Without a direct sink, the restored ledger commits once before a delivery stops it."""
UNFINISHED = "select 1 from ratchet.transactions where state <> 'COMMITTED'"
WRITES = {
    "plan": "INSERT INTO ratchet.transactions",
    "commit": "INSERT INTO ratchet.steps",
    "delivery": "UPDATE ratchet.destinations",
    "closing": "INSERT INTO ratchet.period_events",
}


@pytest.fixture(scope="module")
def mariadb(scratch):
    with MariaDB(scratch / "failover-mariadb", for_debezium=False) as server:
        yield server


@pytest.fixture
def start(cluster, ledger_url, kafka_properties, mariadb, tmp_path):
    """Return a function that deploys a pipeline and closes its first hour. `ledger_url` serves as the warehouse."""
    with ExitStack() as cleanup:
        login = {"host": HOST, "port": mariadb.port, "user": "debezium", "password": PASSWORD}
        brokers = kafka_properties["bootstrap.servers"]
        site = Site(f"sales_{uuid4().hex[:8]}", tmp_path, ledger_url, login, brokers, cleanup)
        endpoints = {
            "warehouse": Endpoint(ledger_url),
            "shop": Endpoint(HOST, login["user"], PASSWORD, port=mariadb.port, schema=site.name),
            "lakehouse": Endpoint("", extra=site.catalog_properties),
            "ratchet_kafka": Endpoint(brokers),
        }

        def start(kinds):
            load = cleanup.enter_context(Load(cluster.url, site, kinds, endpoints))
            load.step()
            load.announce()
            return load

        yield start


@contextmanager
def running(load, cluster):
    """Run the load, and yield a function that interrupts replication just before its next write of some kind."""
    awaited, lock, interrupted = [], Lock(), Event()

    @event.listens_for(load._ledger.engine, "before_cursor_execute")
    def watch(conn, cursor, statement, *_):
        with lock:
            if awaited and awaited[0] in statement:
                awaited.clear()
                cluster.interrupt_replication()
                interrupted.set()

    def interrupt_before(write):
        interrupted.clear()
        awaited.append(WRITES[write])
        assert interrupted.wait(300)

    with load.running():
        yield interrupt_before


def follow_runbook(load, revised, has_committed):
    """Apply the rows of "Restore a backup or fail over". A lost commit has revised the txid `revised`."""
    head = load.query("select max(txid) from ratchet.transactions where state = 'COMMITTED'")[0]["max"]
    for role, kind, store, destination in load.outputs:
        is_log = kind == "KafkaTopic" and role != TOTALS
        if role == DIRECT and not is_log:
            detach(load._ledger, load.spec.name, destination.address, *AUDIT)
            store.delete(sorted({row.txid for row in store.rows() if row.txid > head}))
        if kind == "TwoPhase":
            store.delete_marker()
        if kind == "KafkaTopic" and not is_log:
            store.clear()
        how = How.FROM_HERE if role == DIRECT or (is_log and not has_committed) else How.ANEW
        attach(load._ledger, load.spec, destination.address, how, *AUDIT, load._open)
    direct = [each for each in load.outputs if each.role == DIRECT and each.kind != "KafkaTopic"]
    if not direct:
        return
    assert any(f"transaction {revised}" in fault for fault in load.verify())
    load.drain()
    try:
        load.replay(revised)
    except NotRevisable:
        for each in direct:
            detach(load._ledger, load.spec.name, each.destination.address, *AUDIT)
        load.replay(revised)
        for each in direct:
            attach(load._ledger, load.spec, each.destination.address, How.ON, *AUDIT, load._open)


def check_restated(events, lost):
    assert {each["event_uid"] for each in events}.isdisjoint(each["event_uid"] for each in lost)
    # The primary may have closed another hour before it crashed.
    events = list(dropwhile(lambda each: not each["restated"], events))
    assert events[0]["restated"]["from"] is None and events[0]["restated"]["until"] >= lost[-1]["closed_until"]
    reclosed = next(each for each in events if each["closed_until"] >= lost[-1]["closed_until"])
    assert reclosed["restated"]["until"] >= lost[-1]["closed_until"]


def test_synchronous_standby_needs_no_operator(cluster, start):
    load = start({role: REVISABLE[role] + TOPICS[role] for role in REVISABLE})
    with running(load, cluster) as interrupt_before:
        for write in (*WRITES, None):
            cluster.add_standby(synchronous=True)
            if write:
                interrupt_before(write)
                until("a commit is on the primary only", cluster.has_waiting_commit)
            cluster.fail_over()
            load.wait_for_closing()
    load.drain()
    load.check()
    assert sum(isinstance(error, LedgerUnreachable) for error in load.errors) >= len(WRITES)
    assert [each for each in load.events if each["restated"] or each["incomplete"]] == []
    assert load.query("table ratchet.gaps") == []
    closed_until = ""
    for each in load.events:
        assert (each["closed"]["from"] or "") <= closed_until <= each["closed"]["until"]
        closed_until = each["closed"]["until"]
    assert closed_until == at(load.hour).isoformat()


@pytest.mark.parametrize("write", ["plan", "commit", "delivery"])
@pytest.mark.parametrize("kinds", [REVISABLE, TOPICS, COPIES], ids=["tables", "topics", "copies"])
def test_runbook_recovers_from_a_lagging_standby(cluster, start, kinds, write):
    load = start(kinds)
    rejected = load.produce(0, 3)
    revised = load.commit()
    cluster.add_standby(synchronous=False)
    with running(load, cluster) as interrupt_before:
        interrupt_before(write)
    load.step()
    load.drain()
    # The standby has not closed this hour, so it accepts the records that the primary rejects.
    late = load.produce(load.hour - 1, 2)
    load.commit()
    assert len(load.query("table ratchet.dead_letters")) == len(rejected + late)
    load.release(revised, late=True)
    load.announce()
    lost = list(load.events)
    with load.running():
        until("a transaction is in progress", lambda: load.query(UNFINISHED))
        cluster.fail_over()
        until("the pipeline stops", lambda: any(isinstance(error, MarkMoved) for error in load.errors))
    delivered = "select max(txid) from ratchet.steps where step <= (select min(step) from ratchet.destinations)"
    last = load.query(delivered)[0]["max"]
    survivors = {row["customer"] for row in load.query("select customer from sales where _txid <= %s", [last])}

    follow_runbook(load, revised, has_committed=kinds is COPIES)
    load.drain()
    resent = [each for each in load._records if each["customer"] not in survivors]
    load.check(rejected=rejected, repeated=resent)
    check_restated(load.events[len(lost) :], lost)
