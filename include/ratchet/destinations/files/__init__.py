"""The destination for Parquet, CSV and JSON files in a directory."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager

from ratchet.checks.rule import Rule
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.files.config import FilesConfig
from ratchet.destinations.port import NONE, Outside, Owner, Registries


class Files(FilesConfig, frozen=True):
    """Files that receive every row of an Append, with one directory `data/ratchet_version=N` per commit.

    Its name is a directory that all Airflow processes see under the same path. Point readers at its `data`
    subdirectory.
    """

    def dataset(self, by: str) -> Dataset:
        return Dataset.of_place(self.name)

    def limits(self, owner: Owner) -> Sequence[Rule]:
        from ratchet.destinations.files.limits import declared_rules

        return declared_rules(self)

    @contextmanager
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Generator[Outside]:
        # Loading a spec must not import Arrow.
        from ratchet.destinations.files.client import FilesClient

        yield FilesClient(self, owner)

    def erasure_advice(self, *, keyed: bool) -> str:
        return "Then remove file system snapshots and backups."
