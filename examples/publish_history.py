"""Publishes rows from Parquet or PostgreSQL to a new Kafka topic as JSON, oldest first.

Row N of the input becomes offset N of a single partition, so a rerun continues at the topic's end. Each record has a
digest of all rows so far, which reveals a changed input. Kafka transactions are avoided, because their commit markers
would put today's timestamp among the old ones.

Let the script create the topic, which needs one partition, retention.ms=-1 and no other producer. Records have no keys.
The --time column can hold timestamps, dates, ISO 8601 texts or numbers, and a value without a zone counts as UTC.
Times are published as text, so pass --unit for each column that the pipeline declares as timestamp(millis) or similar.

A Parquet folder is sorted in memory. Each record has the columns of all files, and those in folder names such as
shop=007. The folder of a Delta Lake, Iceberg or Hudi table or of Spark's streaming file sink is refused, because it
also holds deleted or uncommitted rows. Export its current rows to plain Parquet first.
"""

# The stubs that pyright bundles for kafka-python are outdated.
# pyright: reportAttributeAccessIssue=false, reportCallIssue=false, reportArgumentType=false

from __future__ import annotations

import argparse
import hashlib
import heapq
import json
import math
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import islice
from operator import itemgetter
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple
from urllib.parse import unquote

import msgspec
import psycopg
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.errors import KafkaError, TopicAlreadyExistsError
from psycopg import sql
from psycopg.rows import dict_row
from pyarrow import fs

BATCH_ROWS = 5_000
DIGEST = "history-digest"
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# Kafka expires records by their timestamps, so any time limit would delete old history at once.
TOPIC_CONFIG = {
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "cleanup.policy": "delete",
    "message.timestamp.type": "CreateTime",
}

NANOSECONDS = {"seconds": 10**9, "millis": 10**6, "micros": 10**3, "nanos": 1}
YEAR_10000 = 253_402_300_800 * 10**9
TABLE_FORMATS = {
    "/_delta_log": "a Delta Lake table",
    ".metadata.json": "an Iceberg table",
    "/.hoodie": "a Hudi table",
    "/_spark_metadata": "the output of a Spark stream",
}
"""The endings of paths that reveal a folder in which only some files are current."""

Row = dict[str, Any]
Units = Mapping[str, str]
"""The columns that the live topic has as numbers since 1970, with their units."""


class Record(NamedTuple):
    value: bytes
    timestamp_ms: int
    digest: bytes


def parquet_rows(path: str, time_column: str, units: Units | None = None) -> Iterator[Row]:
    """Read a file or a folder, which is sorted in memory. Each file keeps its own types, so no value is converted."""
    filesystem, root = fs.FileSystem.from_uri(path) if "://" in path else (fs.LocalFileSystem(), Path(path).resolve())
    root = PurePosixPath(root)
    if filesystem.get_file_info(str(root)).type == fs.FileType.Directory:
        _refuse_table_formats(filesystem, root)
    files = ds.dataset(str(root), pa.schema([]), "parquet", filesystem).files
    tables: list[pa.Table] = []
    for file, folders in zip(files, _folder_columns(root, files), strict=True):
        with pq.ParquetFile(file, filesystem=filesystem) as source:
            table = source.read()
        for name, value in folders.items():
            if name not in table.column_names:
                table = table.append_column(name, pa.repeat(value, len(table)))
        if time_column not in table.column_names:
            raise ValueError(f"{file} has no column {time_column}. Name a column of every file in --time.")
        tables.append(table)
    if not tables:
        raise ValueError(f"{path} has no Parquet files.")
    nulls = dict.fromkeys(name for table in tables for name in table.column_names)
    unit, batch_rows = (units or {}).get(time_column), max(10, BATCH_ROWS // len(tables))
    ordered = [_sorted_rows(table, time_column, unit, batch_rows) for table in tables]
    for _, row in heapq.merge(*ordered, key=itemgetter(0)):
        yield nulls | row


def _refuse_table_formats(filesystem: fs.FileSystem, folder: PurePosixPath) -> None:
    paths = [each.path for each in filesystem.get_file_info(fs.FileSelector(str(folder), recursive=True))]
    # The folder may be one partition of a table, or Iceberg's data folder.
    parent = folder
    while "=" in parent.name or parent.name == "data":
        parent = parent.parent
        for info in filesystem.get_file_info([str(parent), str(parent / "metadata")]):
            if info.type == fs.FileType.Directory:
                paths += [each.path for each in filesystem.get_file_info(fs.FileSelector(info.path))]
    for ending, kind in TABLE_FORMATS.items():
        if any(each.endswith(ending) for each in paths):
            raise ValueError(
                f"{folder} holds files of {kind}, which can include deleted or uncommitted rows. "
                "Export the current rows to plain Parquet, and publish that."
            )


def _folder_columns(root: PurePosixPath, files: list[str]) -> list[Row]:
    """Return each file's values from folders such as `shop=007`. A column is numeric only if that is lossless."""
    rows: list[Row] = []
    for file in files:
        pairs = [part.split("=", 1) for part in PurePosixPath(file).relative_to(root).parts[:-1] if "=" in part]
        rows.append({unquote(k): None if v == "__HIVE_DEFAULT_PARTITION__" else unquote(v) for k, v in pairs})
    texts = {name for row in rows for name, v in row.items() if v is not None and not _is_int32(v)}
    return [{name: v if v is None or name in texts else int(v) for name, v in row.items()} for row in rows]


def _is_int32(text: str) -> bool:
    return text.removeprefix("-").isdecimal() and str(int(text)) == text and abs(int(text)) < 2**31


def _sorted_rows(table: pa.Table, time_column: str, unit: str | None, batch_rows: int) -> Iterator[tuple[int, Row]]:
    times = [_kafka_time(time_column, value, unit) for value in table[time_column].to_pylist()]
    order = sorted(range(len(times)), key=times.__getitem__)
    for start in range(0, len(order), batch_rows):
        indexes = order[start : start + batch_rows]
        try:
            rows = table.take(indexes).to_pylist(maps_as_pydicts="strict")
        except KeyError as error:
            raise ValueError(f"A map has a key twice, which JSON cannot represent: {error}") from None
        yield from zip(map(times.__getitem__, indexes), rows, strict=True)


def table_rows(url: str, table: str, time_column: str) -> Iterator[Row]:
    """Read a table or a view. Rows with equal times are ordered by their contents, so the order is repeatable."""
    query = sql.SQL('select * from {} _row order by {} nulls first, _row::text collate "C"')
    relation, time = sql.Identifier(*table.split(".")), sql.Identifier(time_column)
    with psycopg.connect(url) as conn, conn.cursor("history", row_factory=dict_row) as cursor:
        conn.execute("set local time zone 'UTC'")
        first = conn.execute(sql.SQL("select {0} from {1} where {0} is not null limit 1").format(time, relation))
        # Texts with different zones do not sort by time.
        is_text = any(isinstance(value, str) for (value,) in first)
        cursor.itersize = BATCH_ROWS
        yield from cursor.execute(query.format(relation, time + sql.SQL("::timestamptz") if is_text else time))


def encode(rows: Iterable[Row], time_column: str, units: Units | None = None) -> Iterator[Record]:
    """Encode rows in the format of the live topic. A time without a zone is UTC."""
    encoder, digest = msgspec.json.Encoder(decimal_format="number", enc_hook=_as_text), hashlib.sha256()
    units = units or {}
    for row in rows:
        time = _kafka_time(time_column, row[time_column], units.get(time_column))
        if not _is_finite(row):
            raise ValueError(f"The row at {row[time_column]} has NaN or an infinity, which JSON cannot represent.")
        if unknown := units.keys() - row.keys():
            raise ValueError(f"--unit names {min(unknown)}, but the columns are {', '.join(row)}.")
        value = encoder.encode(row | {name: _in_unit(name, row[name], unit) for name, unit in units.items()})
        digest.update(value)
        yield Record(value, time // NANOSECONDS["millis"], digest.digest()[:16])


def _kafka_time(column: str, value: object, unit: str | None) -> int:
    if value is None:
        raise ValueError(f"{column} has null values, but every row needs a time.")
    time = _nanoseconds(column, value, unit)
    if not 0 <= time < YEAR_10000:
        raise ValueError(f"{column} is {value!r}, but must be a time from 1970 on, and before the year 10000.")
    return time


def _nanoseconds(column: str, value: object, unit: str | None) -> int:
    """Return the time since 1970 of a timestamp, a date, an ISO 8601 text or a number of units."""
    if _is_number(value) and _is_finite(value):
        if unit is None:
            raise ValueError(f"{column} is the number {value}. Name its unit, as in --unit {column}=millis.")
        return int(Decimal(str(value)) * NANOSECONDS[unit])
    time = value
    if isinstance(value, str) and not value.isdigit():
        with suppress(ValueError):
            time = datetime.fromisoformat(value)
    if not isinstance(time, date):
        raise ValueError(f"{column} is {value!r}, but must be a timestamp, a date, an ISO 8601 text or a number.")
    if not isinstance(time, datetime):
        time = datetime(time.year, time.month, time.day, tzinfo=UTC)
    micros = ((time if time.tzinfo else time.replace(tzinfo=UTC)) - EPOCH) // timedelta(microseconds=1)
    return micros * 1000 + getattr(time, "nanosecond", 0)


def _in_unit(column: str, value: object, unit: str) -> object:
    """Convert a time to a number of units, with a fraction if it is more precise than the unit."""
    if value is None or _is_number(value):
        return value
    time = _nanoseconds(column, value, unit)
    return Decimal(time) / NANOSECONDS[unit] if time % NANOSECONDS[unit] else time // NANOSECONDS[unit]


def _is_number(value: object) -> bool:
    return isinstance(value, int | float | Decimal) and not isinstance(value, bool)


def _is_finite(value: object) -> bool:
    if isinstance(value, dict | list | tuple):
        return all(map(_is_finite, value.values() if isinstance(value, dict) else value))
    return not isinstance(value, float | Decimal) or math.isfinite(value)


def _as_text(value: object) -> str:
    if not isinstance(value, datetime):
        raise ValueError(f"{type(value).__name__} values have no JSON form. Convert that column to text.")
    # Parquet's nanosecond timestamps are a subclass.
    return value.isoformat()


def prepare_topic(settings: dict[str, Any], topic: str) -> tuple[int, bytes | None]:
    """Create the topic if necessary, and return its number of records and the last one's digest."""
    with closing(KafkaAdminClient(**settings)) as admin, suppress(TopicAlreadyExistsError):
        layout = {"num_partitions": 1, "replication_factor": -1, "configs": TOPIC_CONFIG}
        admin.create_topics({topic: layout}, wait_for_metadata=True)
    with closing(KafkaConsumer(**settings, consumer_timeout_ms=30_000)) as consumer:
        partition = TopicPartition(topic, 0)
        consumer.assign([partition])
        end = consumer.end_offsets([partition])[partition]
        if consumer.partitions_for_topic(topic) != {0} or consumer.beginning_offsets([partition])[partition]:
            raise ValueError(f"Topic {topic} has several partitions or deleted records. Use a new topic.")
        if not end:
            return 0, None
        consumer.seek(partition, end - 1)
        last = next(consumer, None)
        return end, dict(last.headers).get(DIGEST) if last else None


def publish(settings: dict[str, Any], topic: str, records: Iterator[Record]) -> tuple[int, int]:
    """Publish the records that the topic lacks, and return its number of records before and afterwards."""
    before, digest = prepare_topic(settings, topic)
    if before and ((last := next(islice(records, before - 1, None), None)) is None or last.digest != digest):
        raise ValueError(
            f"The {before:,} records of {topic} are not the first rows of this input, so nothing was published. "
            "Use the original input, or a new topic."
        )
    end = before
    with closing(KafkaProducer(**settings, enable_idempotence=True, acks="all", linger_ms=20)) as producer:
        while batch := list(islice(records, BATCH_ROWS)):
            sent = [
                producer.send(topic, each.value, headers=[(DIGEST, each.digest)], timestamp_ms=each.timestamp_ms)
                for each in batch
            ]
            producer.flush()
            if [each.get().offset for each in sent] != list(range(end, end + len(batch))):
                raise ValueError(f"Another producer has written to {topic}. Stop it, and use a new topic.")
            end += len(batch)
    return before, end


def _unit(text: str) -> tuple[str, str]:
    column, _, unit = text.rpartition("=")
    if not column or unit not in NANOSECONDS:
        raise argparse.ArgumentTypeError(f"use COLUMN=UNIT, with one of the units {', '.join(NANOSECONDS)}")
    return column, unit


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("topic")
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--parquet", help="a file or folder")
    source.add_argument("--table", help="a PostgreSQL table or view")
    parser.add_argument("--database", help="the URL of the table's database")
    parser.add_argument("--time", required=True, help="the column that becomes the Kafka timestamp")
    parser.add_argument(
        "--unit",
        type=_unit,
        action="append",
        default=[],
        metavar="COLUMN=UNIT",
        help="a column whose times are numbers in the live topic, as in paid_at=millis; repeat it for each",
    )
    parser.add_argument("--kafka", required=True, help="the bootstrap servers")
    parser.add_argument("--config", type=Path, help="a JSON file with kafka-python's security settings")
    args = parser.parse_args(arguments)
    if args.table and not args.database:
        parser.error("--table needs --database")
    units = dict(args.unit)
    if args.table:
        rows = table_rows(args.database, args.table, args.time)
    else:
        rows = parquet_rows(args.parquet, args.time, units)
    try:
        settings = {"bootstrap_servers": args.kafka, **(json.loads(args.config.read_text()) if args.config else {})}
        before, end = publish(settings, args.topic, encode(rows, args.time, units))
    except (ValueError, OSError, KafkaError, psycopg.Error) as error:
        sys.exit(f"{type(error).__name__}: {error}")
    print(f"Published {end - before:,} rows; {args.topic} has all {end:,}.")


if __name__ == "__main__":
    main()
