"""Storage parameters of tables, for which SQLAlchemy 2.0 has no option."""

from __future__ import annotations

from collections.abc import Mapping

from sqlalchemy import DDL, Table, event


def with_storage_parameters(table: Table, parameters: Mapping[str, object]) -> Table:
    """Make `table.create` set these parameters, which must be constants, and return the table."""
    settings = ", ".join(f"{name} = {value}" for name, value in parameters.items())
    event.listen(table, "after_create", DDL(f"alter table %(fullname)s set ({settings})"), propagate=True)
    return table
