"""Publishes rows from Parquet or PostgreSQL to a new Kafka topic as JSON, oldest first.

Row N of the input becomes offset N of a single partition, so a rerun continues at the topic's end. Each record has a
digest of all rows so far, which reveals a changed input. Kafka transactions are avoided, because their commit markers
would put today's timestamp among the old ones.
"""

# The stubs that pyright bundles for kafka-python are outdated.
# pyright: reportAttributeAccessIssue=false, reportCallIssue=false, reportArgumentType=false

from __future__ import annotations

import argparse
import hashlib
import json
import math
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import psycopg
import pyarrow.parquet as pq
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.errors import KafkaError, TopicAlreadyExistsError
from psycopg import sql
from psycopg.rows import dict_row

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

Row = dict[str, Any]


class Record(NamedTuple):
    value: bytes
    timestamp_ms: int
    digest: bytes


def parquet_rows(path: str, time_column: str) -> Iterator[Row]:
    """Read a file or a folder, which is sorted in memory."""
    table = pq.read_table(path).sort_by(time_column)
    if table[time_column].null_count:
        raise ValueError(f"{time_column} has null values, but every row needs a time.")
    for batch in table.to_batches(BATCH_ROWS):
        yield from batch.to_pylist()


def table_rows(url: str, table: str, time_column: str) -> Iterator[Row]:
    """Read a table or a view. Rows with equal times are ordered by their contents, so the order is repeatable."""
    query = sql.SQL('select * from {} _row order by {} nulls first, _row::text collate "C"')
    with psycopg.connect(url) as conn, conn.cursor("history", row_factory=dict_row) as cursor:
        conn.execute("set local time zone 'UTC'")
        cursor.itersize = BATCH_ROWS
        yield from cursor.execute(query.format(sql.Identifier(*table.split(".")), sql.Identifier(time_column)))


def encode(rows: Iterable[Row], time_column: str) -> Iterator[Record]:
    """Encode rows in the format of the live topic. A time without a zone is UTC."""
    encoder, digest = msgspec.json.Encoder(decimal_format="number", enc_hook=_as_text), hashlib.sha256()
    for row in rows:
        time = row[time_column]
        if not isinstance(time, datetime) or (time := time if time.tzinfo else time.replace(tzinfo=UTC)) < EPOCH:
            raise ValueError(f"{time_column} is {time!r}, but must be a timestamp from 1970 on.")
        if any(isinstance(each, float) and not math.isfinite(each) for each in row.values()):
            raise ValueError(f"The row at {time} has NaN or an infinity, which JSON cannot represent.")
        value = encoder.encode(row)
        digest.update(value)
        yield Record(value, (time - EPOCH) // timedelta(milliseconds=1), digest.digest()[:16])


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


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("topic")
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("--parquet", help="a file or folder")
    source.add_argument("--table", help="a PostgreSQL table or view")
    parser.add_argument("--database", help="the URL of the table's database")
    parser.add_argument("--time", required=True, help="the column that becomes the Kafka timestamp")
    parser.add_argument("--kafka", required=True, help="the bootstrap servers")
    parser.add_argument("--config", type=Path, help="a JSON file with kafka-python's security settings")
    args = parser.parse_args(arguments)
    if args.table and not args.database:
        parser.error("--table needs --database")
    rows = table_rows(args.database, args.table, args.time) if args.table else parquet_rows(args.parquet, args.time)
    try:
        settings = {"bootstrap_servers": args.kafka, **(json.loads(args.config.read_text()) if args.config else {})}
        before, end = publish(settings, args.topic, encode(rows, args.time))
    except (ValueError, OSError, KafkaError, psycopg.Error) as error:
        sys.exit(f"{type(error).__name__}: {error}")
    print(f"Published {end - before:,} rows; {args.topic} has all {end:,}.")


if __name__ == "__main__":
    main()
