"""The fields of `Table` and their validation."""

from __future__ import annotations

from abc import ABC
from collections.abc import Sequence
from typing import ClassVar, Literal

from pydantic import field_validator

from ratchet.destinations.port import Destination
from ratchet.spec.columns import Column
from ratchet.spec.declaration import table_name
from ratchet.spec.destination import ReachedBy


class TableConfig(Destination, ABC, frozen=True):
    """The settings of `Table`, without any dependency on its client."""

    can_revise: ClassVar[bool] = True
    kind: Literal["table"] = "table"
    database: str
    """The id of the Airflow connection to the database."""
    _check_name = field_validator("name")(table_name)

    @field_validator("database")
    @classmethod
    def _check_connection_id(cls, database: str) -> str:
        if not database:
            raise ValueError("the database's Airflow connection ID is required")
        return database

    @property
    def reached_by(self) -> ReachedBy:
        return "postgres"

    @property
    def connection(self) -> str:
        return self.database

    @property
    def address(self) -> str:
        return f"{self.database}:{self.name}"

    @property
    def place(self) -> tuple[str, str]:
        """(schema, table)."""
        schema, _, table = self.name.rpartition(".")
        return schema or "public", table

    def misfit(self, fields: Sequence[Column], key: Sequence[Column]) -> str | None:
        return None
