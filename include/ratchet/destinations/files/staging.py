"""Writes the data files of a Files destination in a Spark task."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import pyarrow as pa

from ratchet.destinations.file_staging import FileStaging
from ratchet.destinations.files.log import STAGING, object_directory
from ratchet.destinations.files.rows import levels_of
from ratchet.destinations.partition_paths import split_by_partition
from ratchet.destinations.storage.writers import OpenFile, ParquetFile
from ratchet.sinks.staging import Attempt


@dataclass(frozen=True, repr=False)
class FilesStaging(FileStaging):
    """Each attempt has a staging directory with its manifest.

    On a disk it also holds the data files, which a commit links. An object store has them at their final keys.
    """

    def register(self, attempt: Attempt) -> None:
        if self.volume.is_remote:
            # Otherwise a sweep would not find the files of an attempt that is killed.
            self.volume.put(f"{STAGING}/{attempt}/started", b"")

    def manifest_name(self, attempt: Attempt) -> str:
        return f"{STAGING}/{attempt}/manifest"

    def split(self, rows: pa.RecordBatch) -> Iterator[tuple[str, pa.RecordBatch]]:
        by = self.layout.partitioning
        for directory, part in split_by_partition(rows, levels_of(by), self.where):
            yield directory, part.drop_columns(list(by))

    def open_file(self, attempt: Attempt, partition: str, number: int) -> OpenFile:
        root = object_directory(str(attempt)) if self.volume.is_remote else f"{STAGING}/{attempt}"
        return ParquetFile(self.volume, f"{root}/{partition}/part-{number:05d}.parquet")
