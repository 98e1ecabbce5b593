"""A psycopg cursor that describes a result's columns only on demand.

SQLAlchemy reads `description` after every statement, but for a cached one it only checks that there is a result.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache, cached_property
from typing import Any, cast

import psycopg
from sqlalchemy import Engine


def use_lazy_descriptions(engine: Engine) -> None:
    """Change only SQLAlchemy's own cursors, since other code may keep a description for longer."""
    engine.dialect.execution_ctx_cls = _with_lazy_cursor(engine.dialect.execution_ctx_cls)


@cache
def _with_lazy_cursor(base: Any) -> Any:
    def create_default_cursor(context: Any) -> Cursor:
        return Cursor(context.root_connection.connection.driver_connection)

    return type(base.__name__, (base,), {"create_default_cursor": create_default_cursor})


class Cursor(psycopg.Cursor[Any]):
    __slots__ = ()

    @property
    def description(self) -> list[psycopg.Column] | None:
        if self.pgresult and self.pgresult.nfields:
            return cast("list[psycopg.Column]", _Columns(self, self.pgresult.nfields))
        return super().description


class _Columns(Sequence[psycopg.Column]):
    """Valid until the cursor is closed or runs another statement."""

    def __init__(self, cursor: Cursor, count: int):
        self._cursor, self._count = cursor, count

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, index: Any) -> Any:
        return cast(Any, self._columns[index])

    @cached_property
    def _columns(self) -> list[psycopg.Column]:
        return [psycopg.Column(self._cursor, index) for index in range(self._count)]
