"""Decoding on Spark's workers: the records of a slice, as Arrow batches, through the envelope."""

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
"""The `_n` of a record that is good and gives no row."""
END = -2
"""The `_n` of a task's last row, which is no record."""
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


def decode(given: DataFrame, intake: Intake, spec: Pipeline | None = None) -> DataFrame:
    """Rows of the declared columns, value's then key's, and hidden ones, of what an intake reads of a frame.

    Hidden: `_partition`, `_offset`, `_n`, `_timestamp`, `_key`, `_headers`, `_record` struct(timestamp timestamp,
    key binary, value binary, headers string), `_deleted` boolean where tombstones are deletions, `_error` string, null
    where the record is good, and TALLY. Where there is an error the declared columns are null; so they are where `_n`
    is NO_ROW, or END.
    """
    told = [spark.StructField("_error", spark.StringType()), spark.StructField(TALLY, spark.StringType())]
    return given.mapInArrow(checked(Decoding(intake), spec), spark.StructType([*good_fields(intake.topic), *told]))


def good_fields(topic: Topic) -> list[spark.StructField]:
    """The columns of good records, but the time of their transaction, as a transform over DataFrames is given them."""
    fields = [spark.StructField(c.name, data_type(c.type)) for c in topic.columns]
    fields += [spark.StructField(name, kind) for name, kind in _HIDDEN]
    deleted = [spark.StructField("_deleted", spark.BooleanType())] if topic.deletes else []
    return fields + deleted


@dataclass(frozen=True)
class Decoding:
    """What each Spark task does with its batches of records; carried to the workers by value."""

    intake: Intake

    @property
    def private(self) -> bool:
        return self.intake.private

    @withholding
    def __call__(self, given: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Every record once, and then a row with their tally, which only a whole read reaches."""
        tally = Tally()
        for opened in self.intake.opened(given, tally):
            yield self._frame(opened)
        yield self._end(tally)

    def _end(self, tally: Tally) -> pa.RecordBatch:
        nothing = {name: pa.nulls(1, kind) for name, kind in frame_schema(self.intake.topic).items()}
        cells = {"_n": pa.array([END], pa.int32()), TALLY: pa.array([tally.to_json()], pa.string())}
        return pa.RecordBatch.from_pydict(nothing | cells)

    def _frame(self, opened: Opened) -> pa.RecordBatch:
        """All records of a batch, rows first, then dead letters, then those that give no row."""
        rows, dead, empty = opened.rows, opened.dead, opened.empty
        counts = (rows.num_rows, dead.num_rows, empty.num_rows)
        arrays: dict[str, pa.Array] = {}
        for name, array in zip(rows.schema.names, rows.columns, strict=True):
            parts = [array]
            for other in (dead, empty):
                if other.num_rows:
                    has = name in other.schema.names
                    parts.append(other.column(name) if has else pa.nulls(other.num_rows, array.type))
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
    """The columns of a frame of decoded records, as Arrow has them."""
    declared = {c.name: arrow_type(c.type) for c in topic.columns}
    deleted = {"_deleted": pa.bool_()} if topic.deletes else {}
    return {**declared, **HIDDEN, **deleted, "_error": pa.string(), TALLY: pa.string()}
