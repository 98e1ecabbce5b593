"""The querying guide's methods for restricting and replicating rows work."""

# ruff: noqa: S608

import subprocess
from unittest.mock import patch

import psycopg
import pytest
from psycopg import sql

from ratchet import Append
from ratchet.dev.stack import Stack
from ratchet.dev.stack.postgres import binary
from ratchet.sinks.revisions import hidden
from ratchet.testing import sandbox
from tests.ledger.retention.sandbox import COLUMNS, records, spec_of
from tests.oldest.postgres import as_superuser
from tests.until import until

from .shop import InDatabase

pytestmark = pytest.mark.slow
PUBLISHED = 'ratchet_delta."public.orders"', "ratchet.heads", "ratchet.writers", "ratchet.topics"
POLICIES = sql.SQL("""
    alter table {0} enable row level security;
    create policy pipeline on {0} to {1} using (true);
    create policy reader on {0} to {2} using (customer = 'ann')
""")


def test_row_security_on_keyed_sinks(shop, roles):
    tables = "latest", "firsts", "sums", "totals"
    for table in tables:
        shop.query(POLICIES.format(*map(sql.Identifier, (table, roles.pipeline, roles.reader))).as_string())
    with shop.connect_reader() as conn:
        for event, _ in shop.events():
            for table in tables:
                assert conn.execute(f"select distinct customer from {table}").fetchall() == [("ann",)], event
    assert shop.verify() == []


@pytest.mark.all
def test_logical_replication_of_an_append(scratch, monkeypatch):
    def alter(server):
        server.command += ["-c", "wal_level=logical"]

    def replicated(table):
        return [each for (each,) in subscriber.execute(f"select id from {table} order by id")]

    monkeypatch.setattr(hidden, "MIN_RECORDS", 1)
    with (
        Stack(scratch / "logical", {"postgres"}, alter=alter) as stack,
        InDatabase(spec_of(Append("orders", columns=COLUMNS)), stack.ledger_url) as box,
        sandbox._database(stack.ledger_url) as url,
        psycopg.connect(as_superuser(url), autocommit=True) as subscriber,
    ):
        box.commit(records(1))
        schema = subprocess.check_output([binary("pg_dump"), "--schema-only", box.url])
        subprocess.run([binary("psql"), "-q", "-v", "ON_ERROR_STOP=1", url], input=schema, check=True)
        box.query(f"create publication p for table {', '.join(PUBLISHED)}")
        # A subscription cannot create its slot on its own server.
        box.query("select 1 from pg_create_logical_replication_slot('s', 'pgoutput')")
        subscribe = sql.SQL("create subscription s connection {} publication p with (create_slot = false)")
        subscriber.execute(subscribe.format(box.url))
        syncing = "select from pg_subscription_rel where srsubstate not in ('s', 'r')"
        until("the tables are copied", lambda: not subscriber.execute(syncing).rowcount)
        box.commit(records(2))
        with patch.object(sandbox, "commit", side_effect=InterruptedError), pytest.raises(InterruptedError):
            box.replay(1, records(3))
        until("the hidden row is replicated", lambda: replicated(PUBLISHED[0]) == [1, 2, 3])
        assert replicated("orders") == [1, 2]
        box.query("update ratchet.transactions set lease_until = now() where state = 'PREPARED'")
        box.commit()
        until("the replay is replicated", lambda: replicated("orders") == [2, 3])
        subscriber.execute("drop subscription s")
