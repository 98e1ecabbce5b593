"""Writes an Iceberg table's data files in a Spark task, and carries their metadata through a manifest."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import IO, Any, cast
from urllib.parse import urlsplit

import pyarrow as pa
from pyiceberg.conversions import from_bytes, to_bytes
from pyiceberg.io import FileIO, load_file_io
from pyiceberg.manifest import DataFile as IcebergFile
from pyiceberg.manifest import DataFileContent, FileFormat
from pyiceberg.schema import Schema
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.typedef import Record
from pyiceberg.types import PrimitiveType

from ratchet.destinations.file_staging import FileStaging
from ratchet.destinations.iceberg.files import DataFiles, ParquetOutput
from ratchet.destinations.iceberg.types import as_written, parquet_schema, written_schema
from ratchet.destinations.storage.volume import Volume, concurrently, sync
from ratchet.destinations.storage.writers import DataFile, OpenFile
from ratchet.sinks.staging import Attempt

_COUNTS = "column_sizes", "value_counts", "null_value_counts", "nan_value_counts"
_BOUNDS = "lower_bounds", "upper_bounds"


@dataclass(frozen=True)
class TableFiles(Volume):
    """The files of a table, by their full locations."""

    location: str
    properties: Mapping[str, Any] = field(repr=False)

    @cached_property
    def io(self) -> FileIO:
        return load_file_io(dict(self.properties), self.location)

    def __getstate__(self) -> dict[str, Any]:
        return {"location": self.location, "properties": self.properties}

    @property
    def is_remote(self) -> bool:
        return _local_path(self.location) is None

    def is_mounted(self) -> bool:
        root = _local_path(self.location)
        return root is None or root.is_dir()

    def create(self, path: str) -> IO[bytes]:
        return cast("IO[bytes]", self.io.new_output(path).create(overwrite=True))

    def complete(self, path: str, file: IO[bytes]) -> None:
        file.close()
        self.sync(path)

    def sync(self, path: str) -> None:
        """Make a closed file durable. An object store has done so already."""
        if (local := _local_path(path)) is not None:
            root = _local_path(self.location) or local.parent
            for each in (local, local.parent, *(parent for parent in local.parents[1:] if parent.is_relative_to(root))):
                sync(each)

    def open(self, path: str) -> IO[bytes]:
        return cast("IO[bytes]", self.io.new_input(path).open())

    def size(self, path: str) -> int | None:
        try:
            return len(self.io.new_input(path))
        except FileNotFoundError:
            return None

    def remove(self, paths: Sequence[str]) -> None:
        concurrently(self._delete, paths, self)

    def _delete(self, path: str) -> None:
        with suppress(FileNotFoundError):
            self.io.delete(path)


@dataclass(frozen=True, repr=False)
class IcebergStaging(FileStaging):
    """Files are written in the table's location, where remove_orphan_files removes those that no snapshot adds."""

    volume: TableFiles
    metadata: TableMetadata

    def manifest_name(self, attempt: Attempt) -> str:
        return f"{self.metadata.location}/metadata/ratchet-{attempt}.manifest"

    def split(self, rows: pa.RecordBatch) -> Iterator[tuple[tuple[Any, ...], pa.RecordBatch]]:
        schema, stored = self._schemas
        return self._files.split_by_partition(as_written(rows, self.owner.columns, stored, self.where), schema)

    def open_file(self, attempt: Attempt, partition: tuple[Any, ...], number: int) -> OpenFile:
        name = f"{attempt}-{number:05d}.parquet"
        output = ParquetOutput(self._files, name, self._schemas[0], Record(*partition), self.metadata.default_spec_id)
        return _File(self, output)

    @cached_property
    def _files(self) -> DataFiles:
        return DataFiles(self.volume.io, self.metadata, self.where)

    @cached_property
    def _schemas(self) -> tuple[Schema, pa.Schema]:
        schema = written_schema(self.metadata.schema(), self.owner.columns)
        return schema, parquet_schema(schema)


class _File(OpenFile):
    def __init__(self, staging: IcebergStaging, output: ParquetOutput):
        self._staging, self._output = staging, output

    def write(self, rows: pa.Table) -> int:
        self._output.write(rows)
        return self._output.size

    def finish(self) -> DataFile:
        file = self._output.finish()
        self._staging.volume.sync(file.file_path)
        partition = [
            None if (value := file.partition[number]) is None else to_bytes(kind, value).hex()
            for number, kind in enumerate(partition_types(self._staging.metadata))
        ]
        metadata: dict[str, Any] = {name: getattr(file, name) for name in (*_COUNTS, "split_offsets")}
        metadata |= {name: {key: bound.hex() for key, bound in getattr(file, name).items()} for name in _BOUNDS}
        return DataFile(
            file.file_path, file.record_count, file.file_size_in_bytes, {**metadata, "partition": partition}
        )

    def abandon(self) -> None:
        self._output.abandon()


def partition_types(metadata: TableMetadata) -> list[PrimitiveType]:
    """Return the type of each field of the current partition spec."""
    return [cast(PrimitiveType, each.field_type) for each in metadata.spec().partition_type(metadata.schema()).fields]


def restored(files: Sequence[DataFile], metadata: TableMetadata) -> Iterator[IcebergFile]:
    """Yield Iceberg's form of files that were written for the table's current partition spec."""
    types = partition_types(metadata)
    for file in files:
        stored = file.metadata
        partition = zip(types, stored["partition"], strict=True)
        yield IcebergFile.from_args(
            _table_format_version=2,
            content=DataFileContent.DATA,
            file_path=file.path,
            file_format=FileFormat.PARQUET,
            partition=Record(
                *(None if value is None else from_bytes(kind, bytes.fromhex(value)) for kind, value in partition)
            ),
            file_size_in_bytes=file.bytes,
            record_count=file.rows,
            spec_id=metadata.default_spec_id,
            split_offsets=stored["split_offsets"],
            **{name: {int(key): count for key, count in stored[name].items()} for name in _COUNTS},
            **{name: {int(key): bytes.fromhex(bound) for key, bound in stored[name].items()} for name in _BOUNDS},
        )


def _local_path(location: str) -> Path | None:
    if not urlsplit(location).scheme:
        return Path(location)
    return Path("/", location.removeprefix("file:").lstrip("/")) if location.startswith("file:") else None
