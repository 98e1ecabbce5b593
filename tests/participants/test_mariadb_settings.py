"""SqlTable beside other clients, and on servers whose settings differ from the defaults."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace

import pymysql
import pytest

from ratchet import Append, Json, Pipeline, SqlTable, Topic
from ratchet.errors import DestinationUnreachable
from ratchet.operate.delivery.destinations import How, attach
from tests.until import until

from .readers import in_mariadb

pytestmark = pytest.mark.all


def spec_of(columns="note string"):
    sink = Append("rows", columns=columns, to=SqlTable("sent", database="shop"))
    return Pipeline(name="shop", source=Topic("t", value=Json(columns)), sinks=[sink])


@pytest.fixture
def box(sandbox, shop, mariadb_server):
    yield sandbox(spec_of(), deliver=True, endpoints={"shop": shop})
    mariadb_server.run("set global sql_mode = default, global max_allowed_packet = default")


@pytest.mark.parametrize("mode", ["ANSI_QUOTES", "ANSI", "ORACLE", "MSSQL"])
def test_the_servers_sql_mode_is_irrelevant(box, shop, mariadb_server, mode):
    mariadb_server.run(f"set global sql_mode = '{mode}'")
    box.commit([{"note": "old"}, {"note": "old"}])
    box.deploy(spec_of("note string, day date"))
    box.replay(1, [{"note": "\"a\" \\ 'b'"}, {"note": ""}])
    assert in_mariadb(shop, "select note, day from sent order by _offset") == [("\"a\" \\ 'b'", None), ("", None)]


@pytest.mark.parametrize("packet", [16 * 1024, 512 * 1024])
def test_statements_fit_a_small_packet(box, shop, mariadb_server, packet):
    mariadb_server.run(f"set global max_allowed_packet = {packet}")
    notes = [f"{n}" + "ë'" * 200 for n in range(2000)]
    box.commit([{"note": note} for note in notes])
    assert in_mariadb(shop, "select note from sent order by _offset") == [(note,) for note in notes]


def test_an_ed25519_account_can_log_in(sandbox, shop, mariadb_server):
    mariadb_server.run(
        "install soname 'auth_ed25519'; create user curve@'%' identified via ed25519 using password('secret'); "
        "grant all on *.* to curve@'%'"
    )
    box = sandbox(spec_of(), deliver=True, endpoints={"shop": replace(shop, login="curve", password="secret")})
    box.commit([{"note": "a"}])
    assert in_mariadb(shop, "select note from sent") == [("a",)]


def test_a_new_column_does_not_block_readers(box, shop, mariadb_server):
    box.commit([{"note": "a"}])
    box.deploy(spec_of("note string, n int"))
    login = {"host": shop.url, "port": shop.port, "user": shop.login, "password": shop.password}
    with ThreadPoolExecutor() as pool, closing(pymysql.connect(database=shop.schema, **login)) as reader:
        reader.cursor().execute("select * from sent")
        delivery = pool.submit(box.commit, [{"note": "b", "n": 1}])
        altering = "select 1 from information_schema.processlist where info like 'alter table%'"
        until("the column is being added", lambda: delivery.done() or in_mariadb(shop, altering), 60)
        assert mariadb_server.run(f"use {shop.schema}; set lock_wait_timeout = 20; select note from sent") == [["a"]]  # noqa: S608
        with pytest.raises(DestinationUnreachable, match="1205"):
            delivery.result(60)
    box.maintain()
    assert in_mariadb(shop, "select note, n from sent order by _offset") == [("a", None), ("b", 1)]


def test_a_rebuild_keeps_rows_that_users_inserted(box, shop):
    box.commit([{"note": "delivered"}])
    in_mariadb(shop, "insert ignore into sent (note) values ('own')")
    assert attach(box._ledger, box.spec, "shop:sent", How.ANEW, "test", "me", box._open).deleted_rows == 1
    assert in_mariadb(shop, "select note from sent order by note") == [("delivered",), ("own",)]
