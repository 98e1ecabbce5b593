"""Writes the files of one version, with bounded memory and a bounded number of open files."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from pathlib import Path
from typing import BinaryIO

import pyarrow as pa
import pyarrow.parquet as pq

from ratchet.destinations.files.config import FileFormat
from ratchet.destinations.files.log import File, sync

_BUFFER_BYTES = 64 << 20
"""Rows are buffered up to this size, to make writes large."""
_MAX_OPEN_FILES = 64


class Writers:
    """Creates a directory and writes files below it. Methods may raise OSError."""

    def __init__(self, root: Path, file_format: FileFormat, header: bytes):
        self._root, self._format, self._header = root, file_format, header
        self._waiting: dict[str, list[pa.RecordBatch]] = {}
        self._buffered_bytes = 0
        self._open: dict[str, _Writer] = {}
        self._count = 0
        self._done: list[File] = []

    def write(self, partition: str, rows: pa.RecordBatch) -> None:
        """Buffer rows for a directory relative to the root."""
        self._waiting.setdefault(partition, []).append(rows)
        self._buffered_bytes += rows.nbytes
        if self._buffered_bytes > _BUFFER_BYTES:
            self._flush()

    def finish(self) -> tuple[File, ...]:
        """Sync everything to disk and return the written files."""
        self._flush()
        while self._open:
            self._end(next(iter(self._open)))
        for directory, _, _ in os.walk(self._root):
            sync(Path(directory))
        return tuple(self._done)

    def abandon(self) -> None:
        """Close the open files without finishing them."""
        for writer in self._open.values():
            writer.file.close()
        self._open.clear()

    def _flush(self) -> None:
        for partition, batches in self._waiting.items():
            self._writer_for(partition, batches[0].schema).write(pa.Table.from_batches(batches))
        self._waiting, self._buffered_bytes = {}, 0

    def _writer_for(self, partition: str, schema: pa.Schema) -> _Writer:
        # Reinsert it, so that the least recently used file is closed first.
        writer = self._open.pop(partition, None) or self._open_writer(partition, schema)
        self._open[partition] = writer
        return writer

    def _open_writer(self, partition: str, schema: pa.Schema) -> _Writer:
        if len(self._open) == _MAX_OPEN_FILES:
            self._end(next(iter(self._open)))
        path = f"{partition}/part-{self._count:05d}.{self._format}"
        self._count += 1
        (self._root / partition).mkdir(parents=True, exist_ok=True)
        file = (self._root / path).open("xb")
        return _Parquet(path, file, schema) if self._format == "parquet" else _Lines(path, file, self._header)

    def _end(self, partition: str) -> None:
        self._done.append(self._open.pop(partition).finish())


class _Writer(ABC):
    def __init__(self, path: str, file: BinaryIO):
        self._path, self.file, self._rows = path, file, 0

    @abstractmethod
    def write(self, rows: pa.Table) -> None:
        self._rows += rows.num_rows

    def finish(self) -> File:
        size = self.file.tell()
        self.file.flush()
        os.fsync(self.file.fileno())
        self.file.close()
        return File(path=self._path, rows=self._rows, bytes=size)


class _Parquet(_Writer):
    def __init__(self, path: str, file: BinaryIO, schema: pa.Schema):
        super().__init__(path, file)
        self._writer = pq.ParquetWriter(file, schema)

    def write(self, rows: pa.Table) -> None:
        super().write(rows)
        self._writer.write_table(rows)

    def finish(self) -> File:
        self._writer.close()
        return super().finish()


class _Lines(_Writer):
    def __init__(self, path: str, file: BinaryIO, header: bytes):
        super().__init__(path, file)
        file.write(header)

    def write(self, rows: pa.Table) -> None:
        super().write(rows)
        for line in rows.column(0).to_pylist():
            self.file.write(line.encode() + b"\n")
