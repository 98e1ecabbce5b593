"""Compiled SQL statements that a process prepares for its forks.

SQLAlchemy caches compiled statements per engine. A task creates its own engine and runs most statements once, so it
would otherwise compile all of them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from sqlalchemy import Connection, Engine, StaticPool, create_engine
from sqlalchemy.util import LRUCache

PRECOMPILED: dict[tuple[Any, ...], Any] = {}
"""Statements by SQLAlchemy's cache key, less its first element, which is the engine's dialect."""


class StatementCache(LRUCache[Any, Any]):
    """An engine's `compiled_cache`, which also finds the precompiled statements."""

    def __init__(self) -> None:
        super().__init__(capacity=500)

    def get(self, key: Any, default: Any = None) -> Any:
        return PRECOMPILED.get(key[1:]) or super().get(key, default)


def precompile(queries: Iterable[Callable[[Connection], object]]) -> None:
    """Compile the first statement that each function executes, and stop the function there. No server is contacted.

    The statements must not depend on the server's version or settings. Each execution supplies its own parameters.
    """
    template = create_engine("postgresql+psycopg://", use_native_hstore=False)
    driver: Any = _Offline
    compiled: dict[Any, Any] = {}
    with Engine(StaticPool(driver), template.dialect, template.url).connect() as conn:
        conn.execution_options(compiled_cache=compiled)
        for query in queries:
            with suppress(_Compiled):
                query(conn)
    PRECOMPILED.update({key[1:]: statement for key, statement in compiled.items()})


class _Compiled(Exception):
    """A statement has reached the driver."""


class _Offline:
    """A DBAPI connection and cursor without a server."""

    def cursor(self) -> _Offline:
        return self

    def execute(self, *_: object) -> None:
        raise _Compiled

    def rollback(self) -> None:
        pass

    def close(self) -> None:
        pass
