"""The fields of `DeltaLake` and their validation."""

from __future__ import annotations

from abc import ABC
from collections.abc import Sequence
from typing import ClassVar, Literal

from pydantic import field_validator, model_validator

from ratchet.destinations.lake import Lake
from ratchet.destinations.storage.local import normalize_directory, partition_problem
from ratchet.destinations.storage.locations import Location, check_connection, connection_type, is_in_store
from ratchet.spec.columns import Column
from ratchet.spec.destination import ReachedBy


class DeltaLakeConfig(Lake, ABC, frozen=True):
    """The settings of `DeltaLake`, without any dependency on its client."""

    can_revise: ClassVar[bool] = True
    ratchet_extra: ClassVar[str | None] = "delta"
    kind: Literal["delta_lake"] = "delta_lake"
    store: str | None = None
    """The ID of the connection to S3, Azure Storage or Google Cloud Storage. Omit it for a directory."""
    partition_by: tuple[str, ...] = ()
    """The partition columns of a new table: dates, booleans, integers or strings with few distinct values."""

    @field_validator("name")
    @classmethod
    def _normalize_name(cls, name: str) -> str:
        # Normalized, so that each table has exactly one address.
        return Location.parse(name).url if is_in_store(name) else normalize_directory(name)

    @model_validator(mode="after")
    def _check_store(self) -> DeltaLakeConfig:
        check_connection(self.name, self.store)
        return self

    @field_validator("partition_by", mode="before")
    @classmethod
    def _accept_one_column(cls, value: object) -> object:
        return (value,) if isinstance(value, str) else value

    @property
    def reached_by(self) -> ReachedBy:
        return connection_type(self.name)

    @property
    def connection(self) -> str | None:
        return self.store

    @property
    def address(self) -> str:
        return f"delta:{self.name}"

    def misfit_as_into(self) -> None:
        return None

    def misfit(self, fields: Sequence[Column], key: Sequence[Column]) -> str | None:
        unfit = partition_problem(self.partition_by, fields)
        return f"{self.address}: {unfit}" if unfit else None
