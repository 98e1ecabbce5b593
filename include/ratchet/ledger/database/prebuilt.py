"""SQL statements that are built once, because building one takes SQLAlchemy longer than running it."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from functools import lru_cache
from typing import Any

from sqlalchemy import BindParameter, ClauseElement, Connection, CursorResult, Executable, bindparam, func

Param = BindParameter[Any]
NOW = func.clock_timestamp()


class Prebuilt:
    """Decorates a function that builds a statement from bind parameters. Calling the result executes the statement.

    Positional arguments are the parameters' values. Keyword arguments reach the function unchanged, and each
    combination is built separately. `values` has the columns that an INSERT or UPDATE sets; an SQL expression among
    them should be a constant such as `NOW`, because a new object causes a new build.
    """

    def __init__(self, build: Callable[..., Any]):
        self._build = build
        self._names = [f"p_{name}" for name in build.__code__.co_varnames[: build.__code__.co_argcount]]
        self._statement = lru_cache(maxsize=256)(self._build_variant)

    def __call__(
        self, conn: Connection, *arguments: object, values: Mapping[str, object] | None = None, **variant: Hashable
    ) -> CursorResult[*tuple[Any, ...]]:
        parameters = dict(zip(self._names, arguments, strict=True))
        columns: list[tuple[str, ClauseElement | None]] = []
        for name, value in (values or {}).items():
            if isinstance(value, ClauseElement):
                columns.append((name, value))
            else:
                columns.append((name, None))
                parameters[f"v_{name}"] = value
        return conn.execute(self._statement(*columns, **variant), parameters)

    def _build_variant(self, *columns: tuple[str, ClauseElement | None], **variant: Hashable) -> Executable:
        statement = self._build(*(bindparam(name) for name in self._names), **variant)
        values: dict[str, Any] = {name: bindparam(f"v_{name}") if sql is None else sql for name, sql in columns}
        return statement.values(values) if values else statement
