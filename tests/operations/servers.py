"""The servers that all sequences of a run share."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

import psycopg

from ratchet.dev.stack import Stack
from ratchet.dev.stack.server import Server
from ratchet.operate.migrate import migrate
from ratchet.testing import Endpoint
from tests.conftest import MEMORY, ROOM, _hash_once
from tests.mariadb import MariaDB


@dataclass(frozen=True)
class Servers:
    directory: Path
    postgres: str
    """A URL."""
    mariadb: int | None = None
    """A port."""
    kafka: str | None = None
    """A bootstrap address."""
    template: str = "template1"
    """The database that each sequence copies. An empty ledger in it saves time."""
    endpoints: Mapping[str, Endpoint] = field(default_factory=dict)
    """Further connections, by ID."""


@contextmanager
def started(*, mariadb: bool, kafka: bool) -> Iterator[Servers]:
    """Start PostgreSQL and the selected servers, with their data in memory if possible."""

    def tune(server: Server) -> None:
        if server.name == "postgres":
            server.command += ["-c", "fsync=off", "-c", "full_page_writes=off", "-c", "jit=off", "-c", "autovacuum=off"]

    with ExitStack() as stack:
        has_room = MEMORY.is_dir() and shutil.disk_usage(MEMORY).free > ROOM
        home = Path(stack.enter_context(TemporaryDirectory(prefix="ratchet-", dir=MEMORY if has_room else None)))
        # When root runs the tests, PostgreSQL runs as another user.
        home.chmod(0o755)
        parts = {"postgres", "kafka"} if kafka else {"postgres"}
        embedded = stack.enter_context(Stack(home / "stack", parts, alter=tune, say=lambda _: None))
        _hash_once(embedded.ledger_url)
        port = stack.enter_context(MariaDB(home / home.name, for_debezium=False)).port if mariadb else None
        with psycopg.connect(embedded.ledger_url, autocommit=True) as conn:
            conn.execute("create database empty_ledger")
        migrate(embedded.database_url("empty_ledger"), [])
        brokers = embedded.kafka["bootstrap.servers"] if kafka else None
        yield Servers(home, embedded.ledger_url, port, brokers, "empty_ledger")
