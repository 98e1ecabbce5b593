"""Splits rows by partition directory, as Arrow columns for Parquet and as text lines for CSV and JSON."""

from __future__ import annotations

import csv
import io
from collections.abc import Generator, Sequence
from contextlib import closing

import pyarrow as pa

from ratchet.destinations import sql_encoding
from ratchet.destinations.arrow_rows import arrow_rows, read_csv
from ratchet.destinations.content import Content
from ratchet.destinations.files.config import LEVELS, FilesConfig
from ratchet.destinations.partition_paths import split_by_partition
from ratchet.errors import DestinationRefused
from ratchet.sinks.types import SENT, TXID
from ratchet.spec.columns import Column

LINE, _UNFIT = "_ratchet_line", "_ratchet_unfit"
"""Internal columns: the encoded row, and the name of a column that cannot be encoded."""


def stored_columns(fields: Sequence[Column], partition_by: Sequence[str]) -> tuple[Column, ...]:
    """Return the columns stored in files, in order: all except the partition columns."""
    return tuple(column for column in (*fields, *SENT) if column.name not in partition_by)


def levels_of(partition_by: Sequence[str]) -> list[tuple[str, str]]:
    """Return the directory levels below a version, each with the column that names it."""
    return [(LEVELS[1], TXID.name), *((name, name) for name in partition_by)]


def header_of(fields: Sequence[Column], partition_by: Sequence[str]) -> bytes:
    """Return the CSV header line."""
    buffer = io.StringIO()
    csv.writer(buffer, lineterminator="\n").writerow([column.name for column in stored_columns(fields, partition_by)])
    return buffer.getvalue().encode()


def rows_of(content: Content, config: FilesConfig, where: str) -> Generator[tuple[str, pa.RecordBatch]]:
    """Yield (directory within the version, rows). Raises DestinationRefused if a value cannot be stored exactly."""
    file_format, partition_by = config.format, config.partition_by
    columns = stored_columns(content.fields, partition_by)
    with closing(
        arrow_rows(content, content.columns, where) if file_format == "parquet" else _lines(content, config, where)
    ) as batches:
        for batch in batches:
            for directory, part in split_by_partition(batch, levels_of(partition_by), where):
                names = [column.name for column in columns] if file_format == "parquet" else [LINE]
                yield directory, part.select(names)


def _lines(content: Content, config: FilesConfig, where: str) -> Generator[pa.RecordBatch]:
    file_format, partition_by = config.format, config.partition_by
    known = {column.name: column for column in content.fields}
    partition_columns = (TXID, *(known[name] for name in partition_by))
    columns = stored_columns(content.fields, partition_by)
    line = (
        sql_encoding.json_of(columns)
        if file_format == "json"
        else sql_encoding.csv_of(columns, config.spreadsheet_safe)
    )
    keys = [sql_encoding.key_of(column) for column in partition_columns]
    # A number goes first, because the CSV reader would strip a byte-order mark from a leading string.
    names, types = (
        [*(column.name for column in partition_columns), _UNFIT, LINE],
        [pa.int64(), *[pa.string()] * (len(partition_by) + 2)],
    )
    with closing(content.as_csv([*keys, sql_encoding.unfit_of(content.fields), line])) as chunks:
        for chunk in chunks:
            arrays = read_csv(chunk, names, types, where)
            unfit = arrays[_UNFIT].drop_null()
            if len(unfit):
                raise DestinationRefused(
                    f"{where}: column {unfit[0]} contains a value that {file_format.upper()} cannot represent (NaN, "
                    "infinity, JSON null, or a date outside the years 1 to 9999); nothing was sent. Filter out such "
                    "rows in the transform, or use Parquet."
                )
            yield pa.RecordBatch.from_pydict(arrays)
