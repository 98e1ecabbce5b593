"""The destination for Parquet, CSV and JSON files in a directory."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager

from ratchet.checks.rule import Rule
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.files.config import FilesConfig
from ratchet.destinations.port import NONE, Outside, Owner, Registries

_LONGEST_FILE = "_ratchet/incoming/999999999-0123456789abcdef/ratchet_txid=999999999/part-00000"
"""The path of a file before it is published, without partition directories."""


class Files(FilesConfig, frozen=True):
    """Files that receive every row of an Append, with one directory `data/ratchet_version=N` per commit.

    Its name is a directory that all Airflow processes see under the same path. Point readers at its `data`
    subdirectory.
    """

    def dataset(self, by: str) -> Dataset:
        return Dataset.of_place(self.name)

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
        from ratchet.destinations.files.client import FilesClient

        yield FilesClient(self, owner)

    def erasure_advice(self, *, keyed: bool) -> str:
        return "Then remove file system snapshots and backups."
