"""The destination for Parquet, CSV and JSON files in a directory."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import ClassVar, Literal

from pydantic import field_validator, model_validator

from ratchet.checks.rule import Rule
from ratchet.destinations.compatibility import unfit_for_json
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.port import NONE, Destination, Outside, Owner, Registries
from ratchet.destinations.storage.local import directory_of, undivided
from ratchet.spec.columns import Column
from ratchet.spec.destination import ReachedBy

LEVELS = "ratchet_version", "ratchet_txid"
"""The directory levels, outermost first. Readers treat them as partition columns."""
FileFormat = Literal["parquet", "csv", "json"]
_LONGEST_FILE = "_ratchet/incoming/999999999-0123456789abcdef/ratchet_txid=999999999/part-00000"
"""The path of a file before it is published, without partition directories."""


class Files(Destination, frozen=True):
    """Files that receive every row of an Append, with one directory `data/ratchet_version=N` per commit.

    Its name is a directory that all Airflow processes see under the same path. Point readers at its `data`
    subdirectory.
    """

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
    def _escapes_only_csv(self) -> Files:
        if self.spreadsheet_safe and self.format != "csv":
            raise ValueError('spreadsheet_safe applies only to CSV. Set format="csv", or remove the option')
        return self

    @field_validator("name")
    @classmethod
    def _is_directory(cls, name: str) -> str:
        if "://" in name:
            raise ValueError(
                f"{name!r}: an object store shows files one by one, so that readers would see half a commit; use "
                "DeltaLake there, or give a directory, such as /lake/orders"
            )
        return directory_of(name)

    @field_validator("partition_by", mode="before")
    @classmethod
    def _is_list(cls, given: object) -> object:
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

    def dataset(self, by: str) -> Dataset:
        return Dataset.of_place(self.name)

    def misfit(self, fields: Sequence[Column], key: Sequence[Column]) -> str | None:
        if key:
            return (
                f"{self.address}: a row of a key cannot give way in files that readers list; use DeltaLake or Iceberg, "
                "or send the rows of an Append"
            )
        unfit = undivided(self.partition_by, fields)
        if unfit:
            return f"{self.address}: {unfit}"
        for column in fields:
            if column.name.casefold() in LEVELS:
                return f"{self.address}: column {column.name!r}: directories are called so; name the column otherwise"
            unfit = None if self.format == "parquet" else unfit_for_json(column.type)
            if unfit:
                return f"{self.address}: column {column.name!r}: {unfit}"
        return None

    def limits(self, owner: Owner) -> Sequence[Rule]:
        from ratchet.checks.output_values import OutputValues
        from ratchet.checks.partitions import NAME_BYTES, PATH_BYTES, PartitionPath

        rules: list[Rule] = [OutputValues(format=self.format)]
        if self.partition_by:
            room = PATH_BYTES - len(f"{self.name}/{_LONGEST_FILE}.{self.format}".encode())
            rules.append(PartitionPath(columns=self.partition_by, name_bytes=NAME_BYTES, path_bytes=room))
        return rules

    @contextmanager
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Generator[Outside]:
        # Loading a spec must not import Arrow.
        from ratchet.destinations.files.client import Tree

        yield Tree(self, owner)
