"""The part of a direct write that runs in a Spark task, for destinations that consist of data files."""

# pyarrow generates its compute functions at import time.
# pyright: reportAttributeAccessIssue=false

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Generator, Hashable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from ratchet.destinations import manifests
from ratchet.destinations.compatibility import as_rendered
from ratchet.destinations.manifests import Manifest, TableLayout
from ratchet.destinations.port import Owner
from ratchet.destinations.storage.errors import is_transient, summarize
from ratchet.destinations.storage.volume import Volume
from ratchet.destinations.storage.writers import OpenFile, Writers
from ratchet.errors import DestinationRefused, DestinationUnreachable, RatchetError, SettingsError, TransformError
from ratchet.formats.json.decoder import JsonDecoder
from ratchet.sinks.staging import Attempt, Staging, StagingWriter
from ratchet.spec.types import Json, is_document
from ratchet.values.arrow import arrow_schema

ROLL_BYTES = 128 << 20
"""The size at which a data file ends."""


@dataclass(frozen=True, repr=False)
class FileStaging(Staging, ABC):
    """Writes Parquet files and a manifest to a volume. The repr omits the fields, which include credentials."""

    owner: Owner
    address: str
    volume: Volume
    layout: TableLayout

    def begin(self, attempt: Attempt) -> StagingWriter:
        with self.translating_errors():
            if not self.volume.is_mounted():
                raise SettingsError(
                    f"{self.where}: the directory does not exist on this Spark worker. Mount it under the same path on "
                    "every Spark and Airflow machine, or use an object store."
                )
            self.register(attempt)
        return _Writer(self, attempt)

    def register(self, attempt: Attempt) -> None:
        """Record that an attempt is about to write files."""

    @abstractmethod
    def manifest_name(self, attempt: Attempt) -> str:
        """Return the path of an attempt's manifest."""

    @abstractmethod
    def split(self, rows: pa.RecordBatch) -> Iterator[tuple[Hashable, pa.RecordBatch]]:
        """Yield each partition and its rows as they are stored."""

    @abstractmethod
    def open_file(self, attempt: Attempt, partition: Any, number: int) -> OpenFile:
        """Create a data file for a partition from `split`."""

    @property
    def where(self) -> str:
        return f"{self.owner}: {self.address}"

    @contextmanager
    def translating_errors(self) -> Generator[None]:
        try:
            yield
        except RatchetError:
            raise
        except Exception as error:
            # The libraries also raise plain exceptions.
            problem = f"{self.where}: a Spark task could not write its files: {summarize(error, self.owner.private)}"
            if is_transient(error) and not isinstance(error, PermissionError):
                raise DestinationUnreachable(f"{problem}. Nothing was voted, and the slice will be retried.") from error
            raise DestinationRefused(f"{problem}. Check that Spark's workers may write there.") from error


class _Writer(StagingWriter):
    def __init__(self, staging: FileStaging, attempt: Attempt):
        self._staging, self._attempt = staging, attempt
        self._files = Writers[Any](lambda partition, number: staging.open_file(attempt, partition, number), ROLL_BYTES)
        columns = staging.owner.columns
        self._schema = arrow_schema(columns)
        nested = (column for column in columns if is_document(column.type) and not isinstance(column.type, Json))
        self._decoders = {column.name: JsonDecoder((as_rendered(column),)) for column in nested}

    def write(self, rows: pa.RecordBatch) -> None:
        columns = [self._typed(field, rows.column(field.name)) for field in self._schema]
        with self._staging.translating_errors():
            for partition, part in self._staging.split(pa.RecordBatch.from_arrays(columns, schema=self._schema)):
                self._files.write(partition, part)

    def pre_commit(self) -> str:
        staging = self._staging
        with staging.translating_errors():
            manifest = Manifest(staging.layout, self._files.finish())
            return manifests.save(staging.volume, staging.manifest_name(self._attempt), manifest)

    def close(self) -> None:
        self._files.abandon()

    def _typed(self, field: pa.Field, values: pa.Array) -> pa.Array:
        """Decode a nested column from its canonical text, so that the files hold exactly what the checksum covers."""
        if field.name not in self._decoders:
            return values.cast(field.type)
        objects = pc.binary_join_element_wise(f'{{"{field.name}":', pc.fill_null(values, "null"), "}", "")
        decoded = self._decoders[field.name].decode(objects.view(pa.binary()))
        if decoded.errors.null_count < len(values):
            raise TransformError(f"{self._staging.where}: column {field.name} has a value that cannot be stored")
        return decoded.columns.column(0).view(field.type)
