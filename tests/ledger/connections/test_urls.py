"""libpq's lists of hosts and its timeouts work in the URLs of ledgers and destinations."""

import asyncio
import socket
from urllib.parse import urlsplit

import pytest
from sqlalchemy import text

from ratchet.airflow import commit_listener
from ratchet.destinations.postgres.client import PostgresClient
from ratchet.errors import LedgerUnreachable, SettingsError
from ratchet.ledger.connection import Ledger, driver_of


@pytest.fixture
def closed_port():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def parameters(url):
    with Ledger(url).unchecked() as ledger, ledger.begin() as conn:
        return {**driver_of(conn).info.get_parameters(), "port": conn.scalar(text("select inet_server_port()"))}


@pytest.mark.parametrize(
    "form",
    [
        "127.0.0.1:{down},127.0.0.1:{up}/ratchet?target_session_attrs=read-write",
        "127.0.0.1:{up},127.0.0.1:{down}/ratchet",
        "[::ffff:127.0.0.1]:{down},127.0.0.1:{up}/ratchet",
        "127.0.0.1,127.0.0.1:{up}/ratchet",
        "/ratchet?host=127.0.0.1,127.0.0.1&port={down},{up}",
        "/ratchet?host=127.0.0.1,127.0.0.1&port={up}",
    ],
)
def test_the_running_host_is_used(postgres, closed_port, form):
    parts = urlsplit(postgres.ledger_url)
    url = f"postgresql://{parts.username}:{parts.password}@{form.format(down=closed_port, up=parts.port)}"
    assert parameters(url)["port"] == parts.port
    # Spark's workers get the engine's URL.
    assert parameters(Ledger(url).engine.url.render_as_string(hide_password=False))["dbname"] == "ratchet"
    with PostgresClient.connected("t", ("public", "t"), None, url) as client, client._engine.connect() as conn:
        assert conn.scalar(text("select inet_server_port()")) == parts.port


def test_the_urls_timeouts_replace_the_defaults(postgres):
    assert parameters(postgres.ledger_url)["connect_timeout"] == "10"
    url = f"{postgres.ledger_url}?connect_timeout=60&keepalives_idle=99"
    with PostgresClient.connected("t", ("public", "t"), None, url) as client, client._engine.connect() as conn:
        for used in (parameters(url), driver_of(conn).info.get_parameters()):
            assert [used[name] for name in ("connect_timeout", "keepalives_idle", "keepalives_count")] == [
                "60",
                "99",
                "3",
            ]


def test_the_commit_listener_reads_the_url_like_the_ledger(postgres):
    async def used(url):
        async with await commit_listener._connect(url) as conn:
            return conn.info.get_parameters()

    url = f"{postgres.ledger_url}?connect_timeout=60"
    assert [asyncio.run(used(url))[name] for name in ("connect_timeout", "keepalives_count")] == ["60", "3"]


def test_an_outage_names_the_hosts_but_no_password(closed_port):
    with pytest.raises(LedgerUnreachable, match=r"at \S+/db\?host=127.0.0.1,127.0.0.1 is unreachable") as raised:
        parameters(f"postgresql://u:can,ary@127.0.0.1:{closed_port},127.0.0.1:{closed_port}/db")
    assert "ary" not in str(raised.value)


@pytest.mark.parametrize("hosts", ["a:1,b:x", "a,b:1,2", "a:1,", "[::1:1,b:2"])
def test_invalid_list(hosts):
    with pytest.raises(SettingsError, match="URL is invalid"):
        Ledger(f"postgresql://u@{hosts}/db")


def test_iam_needs_a_single_host(closed_port):
    with pytest.raises(SettingsError, match="single host"):
        parameters(f"postgresql://u@127.0.0.1:{closed_port},127.0.0.1:{closed_port}/db?iam=true")
