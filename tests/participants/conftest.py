"""Sandboxes on the tests' PostgreSQL, and the servers that only these tests need."""

import socket
from contextlib import ExitStack
from uuid import uuid4

import pytest
import redis

from ratchet.dev.stack.ports import HOST
from ratchet.dev.stack.server import Server
from ratchet.testing import Endpoint, Sandbox
from tests.ledger.destinations.unsupported import pytest_pycollect_makeitem  # noqa: F401
from tests.mariadb import PASSWORD, MariaDB
from tests.until import until


@pytest.fixture
def sandbox(postgres):
    """Open a Sandbox that lasts until the end of the test."""
    with ExitStack() as stack:
        yield lambda spec, **options: stack.enter_context(Sandbox(spec, postgres.ledger_url, **options))


@pytest.fixture(scope="package")
def redis_server(scratch):
    with socket.socket() as held:
        held.bind((HOST, 0))
        port = held.getsockname()[1]
    client = redis.Redis(HOST, port, decode_responses=True, retry=None)

    def answers():
        try:
            return client.ping()
        except redis.ConnectionError:
            return False

    command = ["redis-server", "--bind", HOST, "--port", str(port), "--save", "", "--dir", str(scratch)]
    server = Server("redis", command, scratch / "redis.log", answers)
    server.start()
    until("Redis answers", answers, 30)
    yield client, Endpoint(HOST, port=port)
    for process in server.family():
        process.kill()


@pytest.fixture(scope="package")
def mariadb_server(scratch):
    with MariaDB(scratch / f"mariadb-{uuid4().hex[:8]}", for_debezium=False) as server:
        yield server


@pytest.fixture
def shop(mariadb_server):
    """A new database, as the endpoint of a connection."""
    name = f"shop_{uuid4().hex[:8]}"
    mariadb_server.run(f"create database {name}")
    return Endpoint(HOST, "debezium", PASSWORD, port=mariadb_server.port, schema=name)
