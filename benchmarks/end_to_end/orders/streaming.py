"""The job in Structured Streaming.

Each micro-batch is parsed once and cached. Its records are kept as Parquet files, and its rows go through JDBC into
unlogged staging tables. One database transaction then applies them with the batch's number, so they count once.
"""

from __future__ import annotations

import time
from typing import LiteralString

import psycopg
from psycopg import sql
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as F

from benchmarks.end_to_end.orders.dataframe import transform
from benchmarks.end_to_end.orders.spec import VALUE

_BATCH_SIZE = 10_000
_POSITION = "_partition int, _offset bigint"
_TABLES: dict[str, LiteralString] = {
    "orders": f"id bigint, customer bigint, country text, placed_at timestamptz, line_count int, {_POSITION}",
    "lines": f"id bigint, sku text, quantity int, cents bigint, _n int, {_POSITION}",
    "revenue": "day date, country text, cents_sum bigint, n bigint",
    "dead_letters": f"value bytea, {_POSITION}",
}
_ADD = "on conflict (day, country) do update set cents_sum = t.cents_sum + excluded.cents_sum, n = t.n + excluded.n"


def create_tables(url: str, name: str) -> None:
    with psycopg.connect(url) as conn:
        for sink, columns in _TABLES.items():
            statement = sql.SQL("create table {0} ({2}); create unlogged table {1} ({2})")
            conn.execute(statement.format(*_identifiers(name, sink), sql.SQL(columns)))
        conn.execute(sql.SQL("alter table {} add primary key (day, country)").format(*_identifiers(name, "revenue")))
        conn.execute(sql.SQL("create table {} (batch bigint primary key)").format(*_identifiers(name, "batches")))


def load(
    spark: SparkSession, kafka: dict[str, str], url: str, jdbc: dict[str, str], name: str, topic: str, folder: str
) -> float:
    """Load the topic's new records as one micro-batch, and return the seconds from the query's start to its commit."""
    committed: list[float] = []

    def write(batch: DataFrame, number: int) -> None:
        batch.persist()
        records = batch.select("_partition", "_offset", "timestamp", "key", "value")
        records.write.parquet(f"{folder}/kept/{number}", mode="overwrite")
        is_bad = F.col("corrupt").isNotNull() | F.col("id").isNull()
        outputs = transform(batch.where(~is_bad), name=name) | {f"{name}_dead_letters": batch.where(is_bad)}
        days = outputs[f"{name}_revenue"].groupBy("day", "country")
        outputs[f"{name}_revenue"] = days.agg(F.sum("cents").alias("cents_sum"), F.count("*").alias("n"))
        for sink, columns in _TABLES.items():
            rows = outputs[f"{name}_{sink}"].select(*(column.split()[0] for column in columns.split(",")))
            writer = rows.write.options(**jdbc, dbtable=f"{name}_{sink}_staging", truncate=True, batchsize=_BATCH_SIZE)
            writer.save(format="jdbc", mode="overwrite")
        _apply(url, name, number)
        committed.append(time.monotonic())
        batch.unpersist()

    settings = {"isolation.level": "read_committed", "max.poll.records": 20_000, "max.partition.fetch.bytes": 2**24}
    source = spark.readStream.options(**{f"kafka.{key}": value for key, value in (kafka | settings).items()})
    parsed = F.from_json(
        F.col("value").cast("string"), f"{VALUE}, corrupt string", {"columnNameOfCorruptRecord": "corrupt"}
    )
    stream = (
        source.load(format="kafka", subscribe=topic, startingOffsets="earliest")
        .withColumn("parsed", parsed)
        .selectExpr("parsed.*", "partition as _partition", "offset as _offset", "timestamp", "key", "value")
    )
    query = stream.writeStream.foreachBatch(write).trigger(availableNow=True)
    started = time.monotonic()
    query.start(checkpointLocation=f"{folder}/checkpoint").awaitTermination()
    return committed[-1] - started


def _apply(url: str, name: str, batch: int) -> None:
    with psycopg.connect(url) as conn:
        claim = sql.SQL("insert into {} values (%s) on conflict do nothing").format(*_identifiers(name, "batches"))
        for sink in _TABLES if conn.execute(claim, [batch]).rowcount else ():
            conflict = sql.SQL(_ADD if sink == "revenue" else "")
            conn.execute(sql.SQL("insert into {} as t select * from {} {}").format(*_identifiers(name, sink), conflict))


def _identifiers(name: str, sink: str) -> tuple[sql.Identifier, sql.Identifier]:
    """Return the names of a table and its staging table."""
    return sql.Identifier(f"{name}_{sink}"), sql.Identifier(f"{name}_{sink}_staging")
