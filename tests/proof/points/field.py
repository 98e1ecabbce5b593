"""The field: one whole stack with the hook in every Python process of it, and a pipeline for each line."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import psycopg
from psycopg import sql

from ratchet import Pipeline
from ratchet.dev.stack import Stack
from ratchet.dev.stack.server import Server
from ratchet.operate.migrate import migrate
from ratchet.spec.loading import load_pipelines, modules
from tests.acceptance.runs import LESS_POLLING

from . import inject
from .inject.ratchet_points import hook, points
from .lines.shape import CATALOG, GATE, catalog_in, databases_of
from .points import Armoury
from .transforms import ASKED
from .victim import LINES, Victim

INJECT = Path(inject.__file__).parent


class Field:
    """The stack, the armoury that steers the hook in it, and the pipelines by name."""

    def __init__(self, stack: Stack, armoury: Armoury, victims: dict[str, Victim]):
        self.stack, self.armoury, self.victims = stack, armoury, victims

    @property
    def postgres_log(self) -> Path:
        """What PostgreSQL has written of itself."""
        return self.stack.home / "logs" / "postgres.log"


@contextmanager
def field(home: Path, names: set[str] | None = None, *, traced: bool = False) -> Iterator[Field]:
    """The stack below `home`, ended with the block; `names` of the pipelines, by default all.

    Where it is `traced`, PostgreSQL writes down each statement in the ledger's and the destinations' databases.
    """
    armoury, asked = Armoury(home / "faults"), home / "asked"
    asked.mkdir(parents=True, exist_ok=True)
    steered = {"RATCHET_PIPELINES": LINES, ASKED: str(asked), points.DIRECTORY: str(armoury.directory)}
    env = {**steered, **LESS_POLLING, "PYTHONPATH": str(INJECT)}
    env[f"AIRFLOW_CONN_{CATALOG.upper()}"] = json.dumps({"conn_type": "iceberg", "extra": catalog_in(asked)})
    specs = load_specs(asked)
    hook.install(str(armoury.directory), "runner")
    wanted = sorted(names or specs)
    databases = sorted(name for spec in specs.values() for name in databases_of(spec))

    def alter(server: Server) -> None:
        if server.name == "connect":
            # Each killed job's session holds about 25 MB for an hour, and a run kills two jobs a minute.
            server.command[-1:-1] = ["--conf", "spark.driver.memory=4g"]
        if ledger := server.env.get("AIRFLOW_CONN_RATCHET_LEDGER"):
            for name in databases:
                server.env[f"AIRFLOW_CONN_{name.upper()}"] = json.dumps({**json.loads(ledger), "schema": name})

    def prepare(stack: Stack) -> None:
        migrate(stack.ledger_url, specs.values())
        with psycopg.connect(stack.ledger_url, autocommit=True) as conn:
            gate = sql.SQL("create table if not exists {} (line text, until timestamptz)")
            conn.execute(gate.format(sql.Identifier(GATE)))
            for name in databases:
                conn.execute(sql.SQL("create database {}").format(sql.Identifier(name)))
                with psycopg.connect(stack.database_url(name)) as destination:
                    destination.execute("create schema elsewhere")
        if traced:
            armoury.trace.touch()
            _log_statements(stack, ["ratchet", *databases])

    here = patch.dict(os.environ, {ASKED: str(asked)})
    servers = Stack(home / "stack", env=env, before_airflow=prepare, say=lambda _: None, alter=alter)
    with here, servers as stack:
        victims = {name: Victim(name, stack.ledger_url, stack.kafka, stack.airflow_url, asked, env) for name in wanted}
        try:
            for victim in victims.values():
                victim.reset()
            yield Field(stack, armoury, victims)
        finally:
            for victim in victims.values():
                victim.__exit__()
            hook.rest()


def load_specs(asked: Path) -> dict[str, Pipeline]:
    """Import the specs again, because those of an earlier stack in this process have that stack's paths."""
    with patch.dict(os.environ, {"RATCHET_PIPELINES": LINES, ASKED: str(asked)}):
        for name in modules():
            sys.modules.pop(name, None)
        return load_pipelines()


def _log_statements(stack: Stack, databases: list[str]) -> None:
    with psycopg.connect(stack.database_url("postgres"), autocommit=True) as conn:
        conn.execute("alter system set log_line_prefix = '%p|%d|%a> '")
        conn.execute("select pg_reload_conf()")
        for name in databases:
            conn.execute(sql.SQL("alter database {} set log_statement = 'all'").format(sql.Identifier(name)))
