"""A copy that follows `ratchet.changes` with the reader role stays equal to its sink."""

import re
import subprocess
from functools import partial

import psycopg
import pytest

from ratchet.dev.stack import CHECKOUT
from ratchet.dev.stack.postgres import binary
from tests.cursor_reader import CursorReader

from .shop import SINKS, order

slow = pytest.mark.slow


@pytest.mark.all
def test_every_event(shop):
    reader = CursorReader()
    with shop.connect_reader() as conn:
        reader.refresh(conn, "orders")
        for event, rebuilt in shop.events():
            assert {sink for sink in SINKS if reader.refresh(conn, sink).rebuild} == rebuilt, event
            assert {reader.refresh(conn, sink).condition for sink in SINKS} == {"false"}


@pytest.mark.all
def test_commits_during_a_read(shop):
    reader = CursorReader()
    shop.commit([order(0, "ann", 1)])
    with shop.connect_reader() as conn:
        for number, sink in enumerate(["orders", "latest", "totals"], 1):
            reader.refresh(conn, sink, partial(shop.commit, [order(number, "ann", number)]))
            reader.refresh(conn, sink, partial(shop.replay, 1, [order(0, "ann", 100 * number)]))
            assert reader.refresh(conn, sink).condition == ("(_txid between 1 and 1)" if sink == "orders" else "true")


@slow
@pytest.mark.parametrize("lost", ["commit", "erasure"])
def test_restore_that_reuses_ids(shop, roles, lost):
    def change(customer):
        shop.commit([order(3, customer, 1)]) if lost == "commit" else shop.erase("orders", customer=customer)

    shop.commit([order(1, "ann", 1), order(2, "bob", 2)])
    reader, backup = CursorReader(), f"{roles.database}_backup"
    roles._admin.execute("select pg_terminate_backend(pid) from pg_stat_activity where datname = %s", [roles.database])
    roles.do("create database {} template {} owner {}", backup, roles.database, roles.owner)
    change("ann")
    with shop.connect_reader() as conn:
        reader.refresh(conn, "orders")
    roles.do("drop database {} with (force)", roles.database)
    roles.do("alter database {} rename to {}", backup, roles.database)
    change("bob")
    with shop.connect_reader() as conn:
        assert "restored" in reader.refresh(conn, "orders").rebuild


@slow
def test_unusable_arguments(shop):
    reader = CursorReader()
    shop.commit([order(1, "ann", 1)])
    with shop.connect_reader() as conn:
        valid, other = (reader.refresh(conn, sink).next_cursor for sink in ("orders", "own"))
        for cursor in ("", "1200", "'; --", valid[:-1], "9" * 30 + valid, other):
            reader.cursors["orders"] = cursor
            assert reader.refresh(conn, "orders").rebuild
        with pytest.raises(psycopg.errors.WrongObjectType, match="ratchet.heads is not a sink"):
            reader.refresh(conn, "ratchet.heads")


@pytest.mark.all
def test_recipe_in_the_guide(shop, roles):
    def psql(script):
        command = [binary("psql"), "-v", "ON_ERROR_STOP=1", roles.url(roles.reader)]
        subprocess.run(command, input=script, text=True, check=True)

    guide = (CHECKOUT / "docs/guides/querying.md").read_text()
    *_, setup, refresh, keyed = re.findall(r"```sql\n(.*?)```", guide, re.S)
    shop.query("create schema reports; grant all on schema reports to public")
    psql(setup + setup.replace("orders", "latest"))
    for event, _ in shop.events():
        psql(refresh + refresh.replace("orders", "latest").replace("insert into", f"{keyed}insert into"))
        with shop.connect_reader() as conn:
            for sink in ("orders", "latest"):
                rows = conn.execute(f"select id, amount, _txid from {sink}").fetchall()  # noqa: S608
                assert sorted(conn.execute(f"table reports.{sink}")) == sorted(rows), event
