"""Staging tables are not published, and work whose staging tables a crash has emptied is repeated."""

import subprocess
from contextlib import nullcontext

import psycopg
import pytest
from psycopg import sql
from sqlalchemy import make_url

from ratchet import Append, Condition, Upsert
from ratchet.dev.stack.postgres import binary
from ratchet.errors import Refused
from ratchet.protocol import process
from ratchet.testing import sandbox
from tests.ledger.retention.sandbox import COLUMNS, OperatedSandbox, records, spec_of
from tests.ledger.sinks.test_publications import OWN
from tests.until import until

pytestmark = pytest.mark.slow
SINKS = (
    Append("plain", columns=COLUMNS),
    Append("own", columns=COLUMNS, existing=True),
    Upsert("latest", key="id bigint not null", columns="note string", order="note"),
)


def contents(box):
    return [box.ids(sink.name) for sink in SINKS]


@pytest.mark.all
def test_a_subscriber_of_all_tables_follows_a_replay(cluster):
    with psycopg.connect(cluster.url, autocommit=True) as conn:
        conn.execute("alter system set wal_level = logical")
    cluster.crash()
    with OperatedSandbox(spec_of(*SINKS), cluster.url, setup=f"{OWN}; alter table own replica identity full") as box:
        schema = subprocess.check_output([binary("pg_dump"), "--schema-only", box.url])
        subprocess.run([binary("psql"), "-q", cluster.url], input=schema, check=True, capture_output=True)
        box.query("create publication everything for all tables")
        box.query("select pg_create_logical_replication_slot('copy', 'pgoutput')")
        source = make_url(box.url).set(drivername="postgresql").render_as_string(hide_password=False)
        subscribe = "create subscription copy connection {} publication everything with (create_slot = false)"
        with psycopg.connect(cluster.url, autocommit=True) as subscriber:
            subscriber.execute("alter system set wal_retrieve_retry_interval = '50ms'")
            subscriber.execute("select pg_reload_conf()")
            subscriber.execute(sql.SQL(subscribe).format(source))
            try:
                copying = "select 1 from pg_subscription_rel where srsubstate <> 'r'"
                until("the tables are copied", lambda: not subscriber.execute(copying).fetchall())
                box.commit(records(1, 2))
                box.replay(1, records(3, 4))
                ids = "select id from plain union all select id from own union all select id from latest order by 1"
                until("it has the replay", lambda: subscriber.execute(ids).fetchall() == [(3,)] * 3 + [(4,)] * 3)
            finally:
                subscriber.execute("drop subscription copy")


@pytest.mark.all
@pytest.mark.parametrize("gates", [(), (Condition("has rows", "exists (select from plain)"),)])
def test_a_crash_leads_to_reprocessing(cluster, monkeypatch, gates):
    # The sandbox could not drop its database through a connection from before the crash.
    box = OperatedSandbox(spec_of(*SINKS, max_failures=1, gates=gates), setup=OWN, server=cluster.url)
    monkeypatch.setattr(sandbox, "_database", nullcontext)
    with box:

        def crash_before(target, function, work, crash=cluster.crash, when=lambda *_: True):
            original = getattr(target, function)

            def interrupted(*arguments):
                if when(*arguments):
                    crash()
                    box.ledger.close()
                return original(*arguments)

            before = contents(box)
            with monkeypatch.context() as patch, pytest.raises(Refused, match="missing from the staging tables"):
                patch.setattr(target, function, interrupted)
                work()
            assert contents(box) == before
            box.commit()

        crash_before(sandbox, "commit", lambda: box.commit(records(1, 2)))
        assert contents(box) == [[1, 2]] * 3
        crash_before(process, "cast_vote", lambda: box.replay(1, records(3, 4)))
        assert contents(box) == [[3, 4]] * 3
        cluster.add_standby(synchronous=True)
        crash_before(sandbox, "commit", lambda: box.replay(1, records(5, 6)), cluster.fail_over)
        assert contents(box) == [[5, 6]] * 3 and box.verify() == []
        box.spec = box.spec.model_copy(update={"slice_records": 1})
        crash_before(sandbox, "take_try", lambda: box.commit(records(7, 8)), when=lambda *arguments: arguments[3] == 1)
        assert contents(box) == [[5, 6, 7, 8]] * 3
        assert box.query("select from ratchet.transactions where failures > 0") == []
        assert box.query("select from pg_class where relnamespace = 'ratchet_stage'::regnamespace") == []
