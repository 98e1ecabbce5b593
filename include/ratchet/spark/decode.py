"""Decodes a slice's Kafka records into a DataFrame on Spark's workers."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import pyarrow as pa
from pyspark.sql import DataFrame
from pyspark.sql import types as spark

from ratchet.formats.envelope import HIDDEN, Opened
from ratchet.spark.data_types import data_type
from ratchet.spark.intake import Intake
from ratchet.spark.tally import Tally
from ratchet.spark.version_check import checked
from ratchet.spark.withholding import withholding
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import Topic
from ratchet.values.arrow import arrow_type

NO_ROW = -1
"""The `_n` of a valid record that produces no row."""
END = -2
"""The `_n` of the extra row that ends a task's output."""
TALLY = "_tally"
"""The task's tally in that row, and null in all others."""

_HIDDEN = [
    ("_partition", spark.IntegerType()),
    ("_offset", spark.LongType()),
    ("_n", spark.IntegerType()),
    ("_timestamp", spark.TimestampType()),
    ("_key", spark.BinaryType()),
    (
        "_headers",
        spark.ArrayType(
            spark.StructType(
                [spark.StructField("key", spark.StringType()), spark.StructField("value", spark.BinaryType())]
            )
        ),
    ),
    (
        "_record",
        spark.StructType(
            [
                spark.StructField("timestamp", spark.TimestampType()),
                spark.StructField("key", spark.BinaryType()),
                spark.StructField("value", spark.BinaryType()),
                spark.StructField("headers", spark.StringType()),
            ]
        ),
    ),
]


def decode(source: DataFrame, intake: Intake, spec: Pipeline | None = None) -> DataFrame:
    """Read and decode records into the declared value columns, the key columns, and hidden columns.

    The hidden ones are those of `_HIDDEN`, `_deleted` if tombstones are deletions, `_error` (null for a valid record)
    and TALLY. Declared columns are null if there is an error, or if `_n` is NO_ROW or END.
    """
    status_fields = [spark.StructField("_error", spark.StringType()), spark.StructField(TALLY, spark.StringType())]
    return source.mapInArrow(
        checked(Decoding(intake), spec), spark.StructType([*good_fields(intake.topic), *status_fields])
    )


def good_fields(topic: Topic) -> list[spark.StructField]:
    """Return the input columns of a DataFrame transform, except `_txn_time`."""
    fields = [spark.StructField(c.name, data_type(c.type)) for c in topic.columns]
    fields += [spark.StructField(name, kind) for name, kind in _HIDDEN]
    deleted = [spark.StructField("_deleted", spark.BooleanType())] if topic.deletes else []
    return fields + deleted


@dataclass(frozen=True)
class Decoding:
    """The Spark task that decodes records. It is pickled to the workers."""

    intake: Intake

    @property
    def private(self) -> bool:
        return self.intake.private

    @withholding
    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Yield the decoded records, and then a row with their tally, which proves that the read was complete."""
        tally = Tally()
        for opened in self.intake.opened(batches, tally):
            yield self._to_batch(opened)
        yield self._tally_row(tally)

    def _tally_row(self, tally: Tally) -> pa.RecordBatch:
        nulls = {name: pa.nulls(1, kind) for name, kind in frame_schema(self.intake.topic).items()}
        cells = {"_n": pa.array([END], pa.int32()), TALLY: pa.array([tally.to_json()], pa.string())}
        return pa.RecordBatch.from_pydict(nulls | cells)

    def _to_batch(self, opened: Opened) -> pa.RecordBatch:
        """Concatenate a batch's rows, its dead letters, and its records that produced no row."""
        rows, dead, empty = opened.rows, opened.dead, opened.empty
        counts = (rows.num_rows, dead.num_rows, empty.num_rows)
        arrays: dict[str, pa.Array] = {}
        for name, array in zip(rows.schema.names, rows.columns, strict=True):
            parts = [array]
            for other in (dead, empty):
                if other.num_rows:
                    has_column = name in other.schema.names
                    parts.append(other.column(name) if has_column else pa.nulls(other.num_rows, array.type))
            arrays[name] = parts[0] if len(parts) == 1 else pa.concat_arrays(parts)
        if counts[2]:
            numbers = arrays["_n"].to_pylist()
            arrays["_n"] = pa.array(numbers[: -counts[2]] + [NO_ROW] * counts[2], pa.int32())
        errors = [pa.nulls(counts[0], pa.string()), dead.column("error"), pa.nulls(counts[2], pa.string())]
        arrays["_error"] = pa.concat_arrays(errors)
        arrays[TALLY] = pa.nulls(sum(counts), pa.string())
        return pa.RecordBatch.from_pydict(arrays)


def total(reports: Iterable[str]) -> Tally:
    """Add up the values of TALLY. A task that Spark ran more than once counts once."""
    return Tally.sum({_input_of(report): report for report in reports}.values())


def _input_of(report: str) -> str:
    """Identify a task by what it read. Its partition id will not do, since `coalesce` gives several the same one."""
    tally = json.loads(report)
    return json.dumps([tally["parts"], tally["passed"]], sort_keys=True)


def frame_schema(topic: Topic) -> dict[str, pa.DataType]:
    """Return the Arrow types of the decoded DataFrame's columns."""
    declared = {c.name: arrow_type(c.type) for c in topic.columns}
    deleted = {"_deleted": pa.bool_()} if topic.deletes else {}
    return {**declared, **HIDDEN, **deleted, "_error": pa.string(), TALLY: pa.string()}
