"""IAM tokens for the ledger and for PostgreSQL destinations."""

import asyncio
import time
from traceback import format_exception
from types import SimpleNamespace

import psycopg
import pytest

from ratchet import Append, Json, Pipeline, Table, Topic
from ratchet.airflow import commit_listener, connections
from ratchet.dev.stack import Stack
from ratchet.errors import LedgerUnreachable, SettingsError
from ratchet.ledger.connection import Ledger
from ratchet.ledger.database import iam
from ratchet.testing import Sandbox
from ratchet.values.endpoint import Endpoint
from tests.until import until

from .cloud import REGION
from .rds import USER, rds_before

pytestmark = pytest.mark.all


@pytest.fixture(scope="module")
def server(scratch):
    with Stack(scratch / "rds", {"postgres"}) as stack:
        yield stack


@pytest.fixture(scope="module")
def rds(running_cloud, server):
    with rds_before(running_cloud, server.ledger_url) as rds:
        yield rds


@pytest.fixture
def url(rds, define):
    define(db=rds.connection("ratchet"))
    return connections.ledger_url("db")


def log_in(ledger: Ledger) -> str:
    with ledger, ledger.unchecked().begin() as conn:
        return conn.exec_driver_sql("select current_user").scalar_one()


def test_the_gateway_accepts_the_providers_hook_and_no_password(rds, url):
    from airflow.providers.postgres.hooks.postgres import PostgresHook

    assert PostgresHook("db").get_first("select current_user") == (USER,)
    with pytest.raises(psycopg.OperationalError, match="PAM"):
        psycopg.connect(host="127.0.0.1", port=rds.port, user=USER, password="other")


def test_each_connection_gets_a_new_token(rds, url):
    ledger = Ledger(url)
    iam.SOURCES.clear()
    log_in(ledger)
    first = rds.logins[-1][1]["X-Amz-Date"]
    until("a later token", lambda: log_in(ledger) and rds.logins[-1][1]["X-Amz-Date"] > first, 10)


@pytest.mark.parametrize("waits", [True, False])
def test_airflow_renews_expired_credentials(url, expire, waits):
    ledger = Ledger(url, waits=waits)
    log_in(ledger)
    expire()
    assert log_in(ledger) == USER


def test_expiry_on_a_worker_is_transient(url, expire, monkeypatch):
    expire()
    renewed = iam.renewed(url)
    assert renewed == connections.ledger_url("db")
    iam.SOURCES.clear()
    with pytest.raises(LedgerUnreachable, match="PAM") as caught:
        log_in(Ledger(url))
    assert Ledger(url).engine.url.password[:40] not in "".join(format_exception(caught.value))
    assert log_in(Ledger(renewed)) == USER
    monkeypatch.setattr(iam, "time", SimpleNamespace(time=lambda: time.time() + 3601))
    with pytest.raises(LedgerUnreachable, match="'role' have expired.*DurationSeconds"):
        log_in(Ledger(renewed))


def test_the_triggerer_logs_in(url):
    async def user() -> str:
        async with await commit_listener._connect(await connections.async_ledger_url("db")) as conn:
            return conn.info.user

    assert asyncio.run(user()) == USER


def test_the_environments_identity(cloud, rds, define, monkeypatch):
    plain = f"postgresql://{USER}@127.0.0.1:{rds.port}/ratchet?sslmode=prefer&iam=true"
    define(db=rds.connection("ratchet") | {"extra": {"iam": "True"}})
    names = "ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN", "DEFAULT_REGION"
    for name, value in zip(names, (*cloud.assume(), REGION), strict=True):
        monkeypatch.setenv(f"AWS_{name}", value)
    assert log_in(Ledger(plain)) == log_in(Ledger(connections.ledger_url("db"))) == USER


def test_invalid_settings_are_named(cloud, rds, define):
    define(nowhere=cloud.connection(region_name=None))
    for signer, message in (("typo", "'aws_conn_id' .* 'typo'"), ("db", "type aws"), ("nowhere", "region_name")):
        define(db=rds.connection("ratchet", aws_conn_id=signer))
        with pytest.raises(SettingsError, match=message):
            connections.ledger_url("db")


def test_a_table_destination(server, rds, url, expire):
    table = Table("copy", database="db")
    sinks = [Append("rows", columns="a bigint", to=table)]
    spec = Pipeline(name="orders", source=Topic("orders", value=Json("a bigint")), sinks=sinks)
    by = connections.connection_of(spec, table)
    assert table.dataset(by) == table.dataset(f"postgresql://127.0.0.1:{rds.port}/ratchet")
    with Sandbox(spec, server.ledger_url, deliver=True, endpoints={"db": Endpoint(by)}) as sandbox:
        sandbox.commit([{"a": 1}])
        expire()
        sandbox.commit([{"a": 2}])
    with psycopg.connect(server.ledger_url) as conn:
        assert conn.execute("select a from public.copy order by a").fetchall() == [(1,), (2,)]
