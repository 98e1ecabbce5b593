"""Skips the one statement of a released revision that would break users' views of the ledger."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from alembic.ddl.impl import DefaultImpl
from sqlalchemy import Column


def keep_gap_step(impl: DefaultImpl) -> None:
    """Make this migration run ignore the `drop_column` of revision 0015, whose file must not change."""
    original = cast("Callable[..., None]", impl.drop_column)  # pyright: ignore[reportUnknownMemberType]: untyped **kw

    def drop_column(table_name: str, column: Column[Any], **options: Any) -> None:
        if (table_name, column.name) != ("destinations", "gap_step"):
            original(table_name, column, **options)

    # Alembic's own override, `implementation_for`, would also affect Airflow's migrations in this process.
    impl.drop_column = drop_column
