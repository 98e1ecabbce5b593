"""The Delta Lake destination."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import ClassVar, Literal

from pydantic import field_validator, model_validator

from ratchet.checks.rule import Rule
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.port import NONE, Destination, Outside, Owner, Registries
from ratchet.destinations.storage.local import directory_of, undivided
from ratchet.destinations.storage.s3 import ObjectStore, check_connection, is_in_store, spelt
from ratchet.extras import require
from ratchet.spec.columns import Column
from ratchet.spec.destination import ReachedBy


class DeltaLake(Destination, frozen=True):
    """A Delta Lake table that receives every row of its sink, with one table version per commit.

    Its name is a directory that all Airflow processes see under the same path, or an S3-compatible location such as
    `s3://bucket/orders`.
    """

    can_revise: ClassVar[bool] = True
    kind: Literal["delta_lake"] = "delta_lake"
    store: str | None = None
    """The ID of the `aws` connection to the object store. Omit it for a directory."""
    partition_by: tuple[str, ...] = ()
    """The partition columns of a new table: dates, booleans, integers or strings with few distinct values."""

    @field_validator("name")
    @classmethod
    def _is_place(cls, name: str) -> str:
        # Normalized, so that each table has exactly one address.
        return spelt(name) if is_in_store(name) else directory_of(name)

    @model_validator(mode="after")
    def _has_its_connection(self) -> DeltaLake:
        check_connection(self.name, self.store)
        return self

    @field_validator("partition_by", mode="before")
    @classmethod
    def _is_list(cls, given: object) -> object:
        return (given,) if isinstance(given, str) else given

    @property
    def reached_by(self) -> ReachedBy:
        return "aws" if is_in_store(self.name) else "path"

    @property
    def connection(self) -> str | None:
        return self.store

    @property
    def address(self) -> str:
        return f"delta:{self.name}"

    def dataset(self, by: str) -> Dataset:
        return Dataset.of_place(self.name)

    def misfit(self, fields: Sequence[Column], key: Sequence[Column]) -> str | None:
        unfit = undivided(self.partition_by, fields)
        return f"{self.address}: {unfit}" if unfit else None

    def limits(self, owner: Owner) -> Sequence[Rule]:
        from ratchet.destinations.delta_lake.limits import declared_rules

        return declared_rules(self)

    def read_limits(self, owner: Owner, by: str) -> Sequence[Rule] | None:
        require("delta", f"Destination {self.address}")
        from ratchet.destinations.delta_lake.limits import read_rules

        return read_rules(self, owner, ObjectStore.at(self.name, by) if is_in_store(self.name) else None)

    @contextmanager
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Generator[Outside]:
        require("delta", f"Destination {self.address}")
        from ratchet.destinations.delta_lake.client import Lake

        yield Lake(self, owner, ObjectStore.at(self.name, by) if is_in_store(self.name) else None)
