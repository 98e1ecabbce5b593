"""Azurite and MySQL, under the names of the fixtures that the tests of S3 and MariaDB use."""

import os
from uuid import uuid4

import pytest

from ratchet.dev.stack.ports import HOST
from ratchet.testing import Endpoint
from tests.mariadb import PASSWORD
from tests.participants.conftest import sandbox  # noqa: F401

from .azurite import Container, running
from .mock_store import serving
from .mysql import MySQL


@pytest.fixture(autouse=True)
def no_ambient_logins(monkeypatch):
    for name in os.environ:
        if name.upper().startswith(("AZURE_", "GOOGLE_")):
            monkeypatch.delenv(name)


@pytest.fixture(scope="package")
def azurite(scratch):
    with running(scratch / f"azurite-{uuid4().hex[:8]}") as endpoint:
        yield endpoint


@pytest.fixture
def bucket(azurite):
    return Container(azurite)


@pytest.fixture(scope="package")
def mysql(scratch):
    with MySQL(scratch / f"mysql-{uuid4().hex[:8]}") as server:
        yield server


@pytest.fixture
def mariadb_server(mysql):
    return mysql


@pytest.fixture
def shop(mysql):
    """A new database, on a server with the packet size that MariaDB's tests assume."""
    name = f"shop_{uuid4().hex[:8]}"
    mysql.run(f"create database {name}; set global max_allowed_packet = {16 << 20}")
    return Endpoint(HOST, "debezium", PASSWORD, port=mysql.port, schema=name)


@pytest.fixture
def mock_store():
    with serving() as server:
        yield server
