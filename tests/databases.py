"""Databases of one PostgreSQL, a fresh one for each test."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from copy import deepcopy
from typing import Any, TypeVar
from unittest.mock import patch
from uuid import uuid4

import psycopg
from psycopg import sql

from ratchet.dev.stack import Stack
from ratchet.operate.migrate import migrate
from ratchet.spec.pipeline import Pipeline
from tests.oldest.postgres import as_superuser

T = TypeVar("T")


class Databases:
    """Makes databases, and drops them; those that begin with the same tables are copies of one."""

    def __init__(self, postgres: Stack, strategy: str = "file_copy"):
        """By copies of files a database takes two thirds of the time that it takes by way of the write-ahead log.

        That is PostgreSQL's default, and quicker where copies have to be on the disk.
        """
        self._postgres, self._strategy, self._templates = postgres, strategy, {}
        self._admin = psycopg.connect(postgres.ledger_url, autocommit=True)
        self._filled: dict[str, tuple[str, Any]] = {}

    @contextmanager
    def made(
        self,
        specs: Sequence[Pipeline] = (),
        before: str = "",
        fill: Callable[[str], object] | None = None,
        *,
        with_ledger: bool = False,
    ) -> Iterator[str]:
        """The URL of a database in which `before` was done, the tables of `specs` were made, and then `fill` was called
        with its URL.

        An empty one without any. Specs with destinations have no copies: the ledger knows these by random numbers.
        `with_ledger` gives it the ledger's schema even without specs, which saves most of the time of a migration.
        """
        name = self._new("test", self._template(specs, before, fill) if specs or before or with_ledger else None)
        try:
            yield self._postgres.database_url(name)
        finally:
            self._do("drop database {} with (force)", name)

    def empty_ledger(self) -> str:
        """Return the name of the template that has the ledger's schema and no pipeline."""
        return self._template((), "", None)

    @contextmanager
    def serving_sandboxes(self) -> Iterator[None]:
        """Start each Sandbox on this server from a copy of the empty ledger.

        One with `setup` SQL is left alone, because that SQL can affect how the ledger is created. So is one whose test
        supplies the database.
        """
        # Earlier releases import this module too, and some have no Sandbox.
        from ratchet.testing import sandbox

        enter, create = sandbox.Sandbox.__enter__, sandbox._database

        def enter_copy(box: sandbox.Sandbox) -> sandbox.Sandbox:
            if box._server != self._postgres.ledger_url or box._setup or sandbox._database is not create:
                return enter(box)
            with patch.object(sandbox, "_database", lambda _: self.made(with_ledger=True)):
                return enter(box)

        with patch.object(sandbox.Sandbox, "__enter__", enter_copy):
            yield

    @contextmanager
    def copied(
        self, key: str, fill: Callable[[str], T], specs: Sequence[Pipeline] = (), before: str = ""
    ) -> Iterator[tuple[str, T]]:
        """The URL of a copy of the database of this key, and a copy of what `fill` gave when it filled that, once.

        `fill` gets a URL too, leaves no connection open, and makes no destinations.
        Its database starts with what `made` gives for `specs` and `before`.
        """
        if key not in self._filled:
            name = self._new("filled", self._template(specs, before, None) if specs or before else None)
            self._filled[key] = name, fill(self._postgres.database_url(name))
        template, given = self._filled[key]
        name = self._new("test", template)
        yield self._postgres.database_url(name), deepcopy(given)
        self._do("drop database {} with (force)", name)

    @contextmanager
    def backup(self, url: str) -> Iterator[str]:
        """The URL of a copy of a database as it is now. Its sessions are ended for that."""
        source = url.rpartition("/")[2].partition("?")[0]
        self._admin.execute("select pg_terminate_backend(pid) from pg_stat_activity where datname = %s", [source])
        name = self._new("test", source)
        yield self._postgres.database_url(name)
        self._do("drop database {} with (force)", name)

    def _template(self, specs: Sequence[Pipeline], before: str, fill: Callable[[str], object] | None) -> str:
        assert not any(sink.destinations for spec in specs for sink in spec.sinks)
        key = f"{before} {specs!r} {fill.__module__}.{fill.__qualname__}" if fill else f"{before} {specs!r}"
        if key not in self._templates:
            name = self._new("template", self.empty_ledger() if specs and not before else None)
            url = self._postgres.database_url(name)
            if before:
                with psycopg.connect(url) as conn:
                    conn.execute(before)  # pyright: ignore[reportArgumentType]
            migrate(url, specs)
            if fill:
                fill(url)
            self._templates[key] = name
        return self._templates[key]

    def _new(self, kind: str, template: str | None) -> str:
        name = f"{kind}_{uuid4().hex[:12]}"
        statement = f"create database {{}} strategy {self._strategy}" + (" template {}" if template else "")
        self._do(statement, name, *filter(None, [template]))
        return name

    def _do(self, statement: str, *names: str) -> None:
        wanted = sql.SQL(statement).format(*map(sql.Identifier, names))
        try:
            self._admin.execute(wanted)
        except psycopg.errors.InsufficientPrivilege:
            # In `make test-oldest`, the owner cannot drop a database while a superuser's session is still in it.
            with psycopg.connect(as_superuser(self._postgres.ledger_url), autocommit=True) as conn:
                conn.execute(wanted)
        except psycopg.OperationalError:
            # Of a server that a test has killed: nothing was done by a connection that was cut before.
            if not self._admin.broken:
                raise
            self._admin = psycopg.connect(self._postgres.ledger_url, autocommit=True)
            self._admin.execute(wanted)

    def close(self) -> None:
        self._admin.close()
