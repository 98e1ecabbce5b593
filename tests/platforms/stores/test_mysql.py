"""SqlTable on MySQL: MariaDB's tests, which are imported, and the differences between the two."""

# ruff: noqa: F401, F811

from dataclasses import replace

import pyarrow as pa
import pytest
import sqlalchemy as sa

from ratchet import Append, First
from ratchet.destinations.port import Mark, Owner
from ratchet.destinations.sql_table import catalog
from ratchet.errors import DestinationRefused, DestinationUnreachable
from ratchet.spark.servers import Servers
from ratchet.spec.columns import parse_columns
from tests.participants import test_mariadb_settings as settings
from tests.participants import test_verify_contents as contents
from tests.participants.damage import InMariaDB
from tests.participants.readers import in_mariadb
from tests.participants.test_mariadb_settings import (
    box,
    test_a_new_column_does_not_block_readers,
    test_a_rebuild_keeps_rows_that_users_inserted,
    test_statements_fit_a_small_packet,
)
from tests.participants.test_sql_table import (
    TO,
    TestSqlTable,
    delivering,
    test_a_table_that_could_lose_rows_is_refused_and_a_new_column_is_added,
    test_every_kind_of_key_is_updated_and_deleted,
    test_every_type_arrives_unchanged_whatever_the_servers_mode,
    test_rows_that_mariadb_cannot_hold_are_dead_letters,
    test_the_example_has_what_postgresql_has_after_a_replay,
)
from tests.participants.test_sql_table_width import (
    test_a_wide_table_that_exists_keeps_working,
    test_migrate_refuses_a_table_that_mariadb_cannot_create,
    test_rows_beyond_the_inline_size_are_dead_letters,
    test_the_widest_spec_is_the_widest_table,
)
from tests.participants.test_verify_contents import deploy
from tests.until import until

pytestmark = pytest.mark.all
OWNER = Owner("shop", "rows", parse_columns("x double"))


@pytest.fixture
def store(shop):
    return InMariaDB(shop)


def test_verify_finds_damage(store, deploy):
    contents.test_each_damaged_value_and_each_removed_or_doubled_row_is_found(store, deploy)


def test_verify_accepts_extreme_values(store, deploy, monkeypatch):
    contents.test_extreme_values_are_no_fault(store, deploy, monkeypatch)


def test_verify_reads_one_version(store, deploy, monkeypatch):
    contents.test_a_busy_destination_is_read_at_one_version(store, deploy, monkeypatch, True)


def test_verify_across_column_changes(store, deploy):
    contents.test_rebuilt_rows_are_compared_across_column_changes(store, deploy)


def test_ansi_mode(box, shop, mysql):
    settings.test_the_servers_sql_mode_is_irrelevant(box, shop, mysql, "ANSI")


@pytest.mark.parametrize("tls", [False, True], ids=["rsa", "tls"])
def test_caching_sha2_password(delivering, shop, mysql, monkeypatch, tls):
    user, password = shop.schema, "pä😀 longer than one scramble"
    mysql.run(
        f"create user {user} identified with caching_sha2_password by '{password}' require {'x509' if tls else 'none'};"
        f"grant select, insert, update, delete, create, alter on {shop.schema}.* to {user}"
    )
    files = {"ca": "ca.pem", "cert": "client-cert.pem", "key": "client-key.pem"}
    ssl = {name: str(mysql.data / file) for name, file in files.items()} | {"check_hostname": False}
    # Newer versions of PyMySQL use TLS whenever the server offers it.
    monkeypatch.setattr("pymysql.connections.SSL_ENABLED", tls)
    login = replace(shop, login=user, password=password, extra={"ssl": ssl} if tls else {})
    sink = Append("a", columns="note string", to=TO)
    with pytest.raises(DestinationRefused, match="Access denied") as refusal:
        delivering(sink, "note string", replace(login, password="canary")).commit([{}])
    assert "canary" not in str(refusal.value)
    # The first login is a full exchange, and the later ones use the server's cache.
    pipeline = delivering(sink, "note string", login)
    pipeline.commit([{"note": "Zoë 😀"}])
    assert mysql.run(f"select note from {shop.schema}.sent") == [["Zoë 😀"]]  # noqa: S608
    assert contents.damaged(contents.compared(pipeline)) == []


def test_keyed_rows_are_batched(delivering, mysql):
    def inserts():
        return int(mysql.run("show global status like 'Com_insert'")[0][1])

    pipeline = delivering(First("rows", key="k int not null", columns="rank int", to=TO), "k int not null, rank int")
    before = inserts()
    pipeline.commit([{"k": n, "rank": n} for n in range(100)])
    assert 0 < inserts() - before < 5


def test_a_silent_sender_loses_its_lock(shop, mysql, monkeypatch):
    monkeypatch.setattr("ratchet.destinations.sql_table.client._SILENT_SECONDS", 2)
    with Servers({}, {"shop": shop}).open(TO, OWNER) as client:
        client.start(Mark(0, 1))
        with pytest.raises(DestinationUnreachable), client._begin() as conn:
            assert client._move(conn, Mark(0, 1), Mark(1, 2))
            until("the lock is free", lambda: in_mariadb(shop, "table ratchet_marks for update skip locked"), 60)
        assert client.mark() == Mark(0, 1)


def test_a_column_that_another_sender_has_added(shop):
    with Servers({}, {"shop": shop}).open(TO, OWNER) as client:
        client.start(Mark(0, 1))
        with client._begin() as conn:
            catalog._add_column(conn, client._table.c.x)
            assert conn.execute(sa.select(client._table)).all() == []


def test_dead_letters_name_mysql(shop):
    rules = TO.read_limits(OWNER, Servers({}, {"shop": shop}).resolve(TO))
    rows = pa.table({"x": [1.0, float("nan")]})
    violations = [each for rule in rules for each in rule.violations(rows, OWNER.fields)]
    assert violations == [(1, "column x is NaN or infinite, which MySQL cannot hold")]
