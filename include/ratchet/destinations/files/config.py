"""The fields of `Files` and their validation."""

from __future__ import annotations

from abc import ABC
from collections.abc import Sequence
from typing import ClassVar, Literal

from pydantic import field_validator, model_validator

from ratchet.destinations.compatibility import unfit_for_json
from ratchet.destinations.port import Destination
from ratchet.destinations.storage.local import normalize_directory, partition_problem
from ratchet.spec.columns import Column
from ratchet.spec.destination import ReachedBy

LEVELS = "ratchet_version", "ratchet_txid"
"""The directory levels, outermost first. Readers treat them as partition columns."""
FileFormat = Literal["parquet", "csv", "json"]


class FilesConfig(Destination, ABC, frozen=True):
    """The settings of `Files`, without any dependency on its client."""

    can_revise: ClassVar[bool] = True
    kind: Literal["files"] = "files"
    format: FileFormat = "parquet"
    """The file format. CSV has a header line, and JSON has one object per line."""
    partition_by: tuple[str, ...] = ()
    """The partition columns: dates, booleans, integers or strings with few distinct values. They are stored in
    directory names such as `day=2013-01-01`, not in the files.
    """
    spreadsheet_safe: bool = False
    """For CSV: put an apostrophe before text that a spreadsheet would run as a formula. Numbers are unchanged."""

    @model_validator(mode="after")
    def _escapes_only_csv(self) -> FilesConfig:
        if self.spreadsheet_safe and self.format != "csv":
            raise ValueError('spreadsheet_safe applies only to CSV. Set format="csv", or remove the option')
        return self

    @field_validator("name")
    @classmethod
    def _is_directory(cls, name: str) -> str:
        if "://" in name:
            raise ValueError(
                f"{name!r}: an object store publishes files one at a time, so readers would see partial commits. Use "
                "DeltaLake there, or a directory such as /lake/orders"
            )
        return normalize_directory(name)

    @field_validator("partition_by", mode="before")
    @classmethod
    def _accept_one_column(cls, given: object) -> object:
        return (given,) if isinstance(given, str) else given

    @property
    def reached_by(self) -> ReachedBy:
        return "path"

    @property
    def connection(self) -> None:
        return None

    @property
    def address(self) -> str:
        return f"files:{self.name}"

    def misfit(self, fields: Sequence[Column], key: Sequence[Column]) -> str | None:
        if key:
            return (
                f"{self.address}: rows in plain files cannot be replaced by key. Use DeltaLake or Iceberg, or an "
                "Append sink"
            )
        unfit = partition_problem(self.partition_by, fields)
        if unfit:
            return f"{self.address}: {unfit}"
        for column in fields:
            if column.name.casefold() in LEVELS:
                return (
                    f"{self.address}: column {column.name!r}: the name is reserved for directories. Rename the column"
                )
            unfit = None if self.format == "parquet" else unfit_for_json(column.type)
            if unfit:
                return f"{self.address}: column {column.name!r}: {unfit}"
        return None
