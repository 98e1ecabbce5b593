"""Reads Parquet, CSV and JSON files back."""

from __future__ import annotations

import os
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import IO, ClassVar

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv

from ratchet.destinations import text_values
from ratchet.destinations.files.config import LEVELS, FilesConfig
from ratchet.destinations.files.log import DATA_DIRECTORY, File, txid_of
from ratchet.destinations.partition_paths import partition_values
from ratchet.destinations.reader import BATCH_BYTES, Reader, count_batches
from ratchet.destinations.storage.parquet_batches import open_parquet, read_batches
from ratchet.destinations.storage.volume import Volume, concurrently
from ratchet.sinks.encoding.forms import canonicalize
from ratchet.sinks.types import TXID
from ratchet.spec.columns import Column
from ratchet.spec.types import Binary, Date, Json, String, Time, Timestamp, Type, Uuid, is_document

_NULL = msgspec.Raw(b"null")


class FilesReader(Reader):
    """The files that readers see: in an object store those in the log, and on a disk all in the data directory."""

    IS_ISOLATED: ClassVar = False

    def __init__(self, config: FilesConfig, volume: Volume, logged: Iterable[File]):
        self._config, self._volume = config, volume
        self._logged = {file.path: file for file in logged}
        self._paths = list(self._logged) if volume.is_remote else _visible_files(Path(config.name))

    def is_lossy(self, column: Column) -> bool:
        is_escaped = self._config.spreadsheet_safe and isinstance(column.type, String | Binary)
        return is_escaped and column.name not in self._config.partition_by

    def counts(self) -> Iterator[tuple[int, int]]:
        """Take the log's count for a file that has its logged size, and read the others."""
        for path, size in zip(self._paths, concurrently(self._volume.size, self._paths, self._volume), strict=True):
            if (file := self._logged.get(path)) and file.bytes == size:
                yield txid_of(path), file.rows
            else:
                yield from count_batches(self._read(path, [TXID]))

    def rows(self, columns: Sequence[Column], first: int | None) -> Generator[pa.RecordBatch]:
        for path in self._paths:
            if first is None or path not in self._logged or txid_of(path) >= first:
                yield from self._read(path, columns)

    def _read(self, path: str, columns: Sequence[Column]) -> Iterator[pa.RecordBatch]:
        partition = partition_values(path.rpartition("/")[0])
        read = {"parquet": _read_parquet, "csv": _read_csv, "json": _read_json}[self._config.format]
        try:
            # A deleted file shows in the row counts.
            with suppress(FileNotFoundError), self._volume.open(path) as source:
                for batch in read(source, [column for column in columns if column.name not in partition]):
                    for name in partition.keys() - LEVELS:
                        batch = batch.append_column(
                            name, pa.repeat(pa.scalar(partition[name], pa.string()), len(batch))
                        )
                    yield batch
        except ValueError as error:
            raise ValueError(f"{path}: {error}") from error


def _visible_files(root: Path) -> list[str]:
    paths = (
        Path(directory, name).relative_to(root)
        for directory, _, names in os.walk(root / DATA_DIRECTORY)
        for name in names
    )
    return sorted(str(path) for path in paths if not any(part.startswith(("_", ".")) for part in path.parts))


def _read_parquet(source: IO[bytes], columns: Sequence[Column]) -> Iterator[pa.RecordBatch]:
    with open_parquet(source) as file:
        yield from read_batches(file, [column.name for column in columns])


def _read_csv(source: IO[bytes], columns: Sequence[Column]) -> Iterator[pa.RecordBatch]:
    conversion = csv.ConvertOptions(
        column_types={column.name: pa.string() for column in columns},
        include_columns=[column.name for column in columns],
        include_missing_columns=True,
        null_values=[""],
        strings_can_be_null=True,
        quoted_strings_can_be_null=False,
    )
    header = b""
    for chunk in _chunks(source, quoted=True):
        reading = csv.ReadOptions(block_size=len(header) + len(chunk) + 1, use_threads=False)
        parsing = csv.ParseOptions(newlines_in_values=True)
        yield from _parse(csv.read_csv(pa.BufferReader(header + chunk), reading, parsing, conversion), columns)
        header = header or chunk[: chunk.find(b"\n") + 1]


def _read_json(source: IO[bytes], columns: Sequence[Column]) -> Iterator[pa.RecordBatch]:
    fields = [(c.name, str | None, None) if _is_quoted(c.type) else (c.name, msgspec.Raw, _NULL) for c in columns]
    decoder = msgspec.json.Decoder(msgspec.defstruct("Row", fields, gc=False))  # pyright: ignore[reportArgumentType]: unions are types too
    for chunk in _chunks(source, quoted=False):
        rows, texts = decoder.decode_lines(chunk), dict[str, pa.Array]()
        for column in columns:
            cells = [getattr(row, column.name) for row in rows]
            if _is_quoted(column.type):
                texts[column.name] = pa.array(cells, pa.string())
            else:
                raw = pa.array(list(map(bytes, cells)), pa.string())
                texts[column.name] = pc.if_else(pc.equal(raw, "null"), None, raw)
        yield from _parse(pa.table(texts), columns)


def _is_quoted(kind: Type) -> bool:
    return kind.unit is None if isinstance(kind, Timestamp) else isinstance(kind, String | Binary | Date | Time | Uuid)


def _parse(texts: pa.Table, columns: Sequence[Column]) -> Iterator[pa.RecordBatch]:
    # The tool with which an operator has deleted erased rows may format documents differently.
    documents = [replace(column, type=Json()) for column in columns if is_document(column.type)]
    for batch in canonicalize("files", texts, documents, private=True).to_batches():
        yield pa.record_batch({column.name: text_values.parse(column.type, batch[column.name]) for column in columns})


def _chunks(source: IO[bytes], *, quoted: bool) -> Iterator[bytes]:
    """Yield whole lines. If `quoted`, a line break between quotes does not end a line."""
    pending = b""
    while block := source.read(BATCH_BYTES):
        pending += block
        end = pending.rfind(b"\n") + 1
        quotes = pending.count(b'"', 0, end) if quoted else 0
        while quotes % 2:
            previous = pending.rfind(b"\n", 0, end - 1) + 1
            quotes, end = quotes - pending.count(b'"', previous, end), previous
        if end:
            yield pending[:end]
            pending = pending[end:]
    if pending:
        yield pending
