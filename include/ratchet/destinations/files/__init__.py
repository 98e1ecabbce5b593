"""The destination for Parquet, CSV and JSON files in a directory or an object store."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager

from ratchet.checks.rule import Rule
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.files.config import FilesConfig
from ratchet.destinations.port import NONE, Outside, Owner, Registries
from ratchet.destinations.storage.locations import is_in_store
from ratchet.destinations.storage.store import ObjectStore, erasure_advice


class Files(FilesConfig, frozen=True):
    """Files that receive every row of an Append, in a directory or an object store.

    Its name is a directory that all Airflow processes see under the same path. Point readers at its `data`
    subdirectory, which gains one directory per commit. Or it is an `s3://`, `abfss://` or `gs://` location such as
    `s3://bucket/orders`, whose committed files `ratchet files` lists.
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
        from ratchet.destinations.files.store import StoreFilesClient

        if is_in_store(self.name):
            yield StoreFilesClient(self, owner, ObjectStore.at(self.name, by))
        else:
            yield FilesClient(self, owner)

    def erasure_advice(self, *, keyed: bool) -> str:
        return erasure_advice(self.name) if is_in_store(self.name) else "Then remove file system snapshots and backups."
