"""Numbers the rows that a generator, such as `explode`, or a union produces from each record."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from ratchet.spark.withholding import withholding

_RECORD = ("_partition", "_offset")


@dataclass(frozen=True)
class Numbering:
    """The Spark task that sets `_n` to 0, 1, … within each record. A record's rows must be adjacent."""

    private: bool

    @withholding
    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Renumber the batches. A record's rows may continue in the next batch."""
        last, count = None, 0
        for batch in batches:
            if not batch.num_rows:
                continue
            partitions, offsets = (batch.column(name).to_numpy() for name in ("_partition", "_offset"))
            changes = (partitions[1:] != partitions[:-1]) | (offsets[1:] != offsets[:-1])
            firsts = np.flatnonzero(np.concatenate(([True], changes)))
            lengths = np.diff(firsts, append=batch.num_rows)
            numbers = np.arange(batch.num_rows) - np.repeat(firsts, lengths)
            if (partitions[0], offsets[0]) == last:
                numbers[: lengths[0]] += count
            last, count = (partitions[-1], offsets[-1]), int(numbers[-1]) + 1
            index = batch.schema.get_field_index("_n")
            yield batch.set_column(index, batch.schema.field(index), pa.array(numbers, pa.int32()))


def numbered_by_values(rows: DataFrame, values: list[str]) -> DataFrame:
    """Number rows whose order a shuffle has lost."""
    order = F.to_json(F.struct(F.lit(0), *values))
    return rows.withColumn("_n", F.row_number().over(Window.partitionBy(*_RECORD).orderBy(order)) - 1)


def numbered_by_path(rows: DataFrame, path: str, values: list[str] | None) -> DataFrame:
    """Number rows in the order generated, or by their `values`, but give 0 to all rows of a record that a join repeats.

    A join has repeated a row if two paths first differ in the reference row, which is the second of each pair.
    """
    record = Window.partitionBy(*_RECORD)
    generated = record.orderBy("_ratchet_source", path, "_ratchet_last")
    rows = rows.select("*", F.monotonically_increasing_id().alias("_ratchet_last"))
    rows = rows.withColumn("_ratchet_source", F.col("_n") if "_n" in rows.columns else F.lit(0))
    agreement = F.zip_with(path, F.lag(path).over(generated), lambda own, previous: own == previous)
    difference = F.array_position(agreement, False)
    order = generated if values is None else record.orderBy(F.to_json(F.struct(F.lit(0), *values)))
    rows = rows.withColumn("_ratchet_repeats", (difference > 0) & (difference % 2 == 0))
    is_repeated = F.max("_ratchet_repeats").over(record)
    return rows.withColumn("_n", F.when(is_repeated, 0).otherwise(F.row_number().over(order) - 1))
