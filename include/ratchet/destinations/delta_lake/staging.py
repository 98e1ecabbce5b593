"""Writes a Delta table's data files in a Spark task, which needs no Delta Lake library."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from functools import partial
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from ratchet.destinations.file_staging import FileStaging
from ratchet.destinations.partition_paths import NAME_BYTES, partition_values, split_by_partition
from ratchet.destinations.storage.writers import OpenFile, ParquetFile
from ratchet.sinks.staging import Attempt

WRITTEN_FOR = re.compile(r"(?:^|/)part-(\d+)-\d+-[0-9a-f]{16}-\d+\.parquet$")
"""Matches the path of a directly written file, and captures the only txid in it."""
_LONGEST_BOUND = 64
"""The number of characters to which the bounds of a string are shortened."""
_EPOCH = datetime(1970, 1, 1)
_LAST_MILLISECOND = (datetime.max - _EPOCH) // timedelta(milliseconds=1)


@dataclass(frozen=True, repr=False)
class DeltaStaging(FileStaging):
    """Files are written in the table's own directories, where VACUUM removes those that no commit adds."""

    def manifest_name(self, attempt: Attempt) -> str:
        # VACUUM would ignore a name that begins with an underscore.
        return f"ratchet-{attempt}.manifest"

    def split(self, rows: pa.RecordBatch) -> Iterator[tuple[str, pa.RecordBatch]]:
        by = self.layout.partitioning
        for directory, part in split_by_partition(rows, [(name, name) for name in by], self.where):
            yield directory, part.drop_columns(list(by))

    def open_file(self, attempt: Attempt, partition: str, number: int) -> OpenFile:
        path = f"{without_tildes(partition)}/part-{attempt}-{number:05d}.parquet".lstrip("/")
        return ParquetFile(self.volume, path, partial(_describe, partition))


def without_tildes(directory: str) -> str:
    """Encode each `~`, on which delta-rs's OPTIMIZE fails.

    If the result might be too long, return the table's root: readers take partition values from the log.
    """
    encoded = directory.replace("~", "%7E")
    return encoded if encoded == directory or len(encoded.encode()) <= NAME_BYTES else ""


def to_json(value: object) -> str:
    """Serialize for the log. delta-rs and DuckDB misread some escaped surrogate pairs, such as that of 𠮷."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def _describe(directory: str, footer: pq.FileMetaData) -> dict[str, Any]:
    return {"partition": partition_values(directory), "stats": statistics_of(footer)}


def statistics_of(footer: pq.FileMetaData) -> str:
    """Return a file's statistics for the Delta log, with only those bounds that every reader compares exactly."""
    lowest, highest, nulls = dict[str, object](), dict[str, object](), dict[str, int]()
    groups = [footer.row_group(number) for number in range(footer.num_row_groups)]
    types = {field.name: field.type for field in footer.schema.to_arrow_schema()}
    for number in range(footer.num_columns):
        name, chunks = footer.schema.column(number).path, [group.column(number).statistics for group in groups]
        if name not in types or not all(chunk and chunk.has_null_count for chunk in chunks):
            continue
        nulls[name] = sum(chunk.null_count for chunk in chunks)
        filled = [chunk for chunk in chunks if chunk.num_values]
        if filled and all(chunk.has_min_max for chunk in filled) and (bounds := _bounds(types[name], filled)):
            lowest[name], highest[name] = bounds
    return to_json({"numRecords": footer.num_rows, "minValues": lowest, "maxValues": highest, "nullCount": nulls})


def _bounds(kind: pa.DataType, chunks: list[pq.Statistics]) -> tuple[object, object] | None:
    """Return None if there are no reliable bounds. The publisher then excludes the column from data skipping."""
    low, high = min(chunk.min_raw for chunk in chunks), max(chunk.max_raw for chunk in chunks)
    try:
        if pa.types.is_integer(kind):
            return low, high
        if pa.types.is_date(kind):
            return _date(low).isoformat(), _date(high).isoformat()
        if isinstance(kind, pa.TimestampType) and kind.tz:
            # The log has milliseconds, so round outwards. Readers allow for a maximum that was rounded down.
            return _timestamp(low // 1000), _timestamp(min(-(-high // 1000), max(high // 1000, _LAST_MILLISECOND)))
    except OverflowError:
        return None
    if pa.types.is_string(kind):
        return low.decode()[:_LONGEST_BOUND], _upper_bound(high.decode())
    return None


def _upper_bound(text: str) -> str:
    """Return a short string that is not less than `text`, or `text` itself if none is found."""
    if len(text) > _LONGEST_BOUND:
        for index in reversed(range(_LONGEST_BOUND)):
            # The successors of these two are not characters.
            if text[index] not in "\ud7ff\U0010ffff":
                return text[:index] + chr(ord(text[index]) + 1)
    return text


def _date(days: int) -> date:
    return (_EPOCH + timedelta(days=days)).date()


def _timestamp(milliseconds: int) -> str:
    return (_EPOCH + timedelta(milliseconds=milliseconds)).isoformat(timespec="milliseconds") + "Z"
