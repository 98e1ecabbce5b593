"""The fields of `DeltaLake` and their validation."""

from __future__ import annotations

from abc import ABC
from collections.abc import Sequence
from typing import ClassVar, Literal

from ratchet.destinations.lake import Lake
from ratchet.destinations.storage.config import StoredDestination
from ratchet.destinations.storage.local import partition_problem
from ratchet.spec.columns import Column


class DeltaLakeConfig(StoredDestination, Lake, ABC, frozen=True):
    """The settings of `DeltaLake`, without any dependency on its client."""

    can_revise: ClassVar[bool] = True
    AFTER_UPKEEP: ClassVar[str] = "Single values can stay in the statistics of the table's log until that expires"
    ratchet_extra: ClassVar[str | None] = "delta"
    kind: Literal["delta_lake"] = "delta_lake"
    store: str | None = None
    """The ID of the connection to S3, Azure Storage or Google Cloud Storage. Omit it for a directory."""
    partition_by: tuple[str, ...] = ()
    """The partition columns of a new table: dates, booleans, integers or strings with few distinct values."""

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
