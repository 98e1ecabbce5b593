"""The fields of `Files` and their validation."""

from __future__ import annotations

from abc import ABC
from collections.abc import Sequence
from typing import ClassVar, Literal

from pydantic import model_validator

from ratchet.destinations.compatibility import unfit_for_json
from ratchet.destinations.storage.config import StoredDestination
from ratchet.destinations.storage.local import partition_problem
from ratchet.spec.columns import Column

LEVELS = "ratchet_version", "ratchet_txid"
"""The directory levels, outermost first. Readers treat them as partition columns."""
FileFormat = Literal["parquet", "csv", "json"]


class FilesConfig(StoredDestination, ABC, frozen=True):
    """The settings of `Files`, without any dependency on its client."""

    can_revise: ClassVar[bool] = True
    has_own_staging: ClassVar[bool] = True
    kind: Literal["files"] = "files"
    format: FileFormat = "parquet"
    """The file format. CSV has a header line, and JSON has one object per line."""
    partition_by: tuple[str, ...] = ()
    """The partition columns: dates, booleans, integers or strings with few distinct values. They are stored in
    directory names such as `day=2013-01-01`, not in the files.
    """
    spreadsheet_safe: bool = False
    """For CSV: put an apostrophe before text that a spreadsheet would run as a formula. Numbers are unchanged."""
    store: str | None = None
    """The ID of the connection to S3, Azure Storage or Google Cloud Storage. Omit it for a directory."""

    @model_validator(mode="after")
    def _escapes_only_csv(self) -> FilesConfig:
        if self.spreadsheet_safe and self.format != "csv":
            raise ValueError('spreadsheet_safe applies only to CSV. Set format="csv", or remove the option')
        return self

    @property
    def connection(self) -> str | None:
        return self.store

    @property
    def address(self) -> str:
        return f"files:{self.name}"

    def misfit_as_into(self) -> str | None:
        if self.format == "parquet":
            return None
        return f"{self.address}: Spark writes only Parquet directly. Use to= for {self.format.upper()} files"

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
