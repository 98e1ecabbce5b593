"""The Spark job that keeps a slice's records before a DataFrame or SQL transform, which may read them many times."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import pyarrow as pa
from pyspark import TaskContext
from pyspark.sql import DataFrame
from pyspark.sql.types import StringType, StructField, StructType

from ratchet.ledger.work import Tag
from ratchet.sinks.writer import Into, Writer
from ratchet.spark.intake import Intake
from ratchet.spark.tally import Tally
from ratchet.spark.version_check import checked
from ratchet.spark.withholding import withholding
from ratchet.spec.pipeline import Pipeline

_REPORT = StructType([StructField("tally", StringType())])


@dataclass(frozen=True)
class KeepTask:
    intake: Intake
    into: Into

    @property
    def private(self) -> bool:
        return self.intake.private

    @withholding
    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        task, tally = TaskContext.get(), Tally()
        assert task is not None
        with Writer(self.into, Tag(task.partitionId(), task.taskAttemptId()), []) as writer:
            for _ in self.intake.keeping(batches, tally, writer):
                pass
            writer.finish()
        yield pa.RecordBatch.from_pydict({"tally": [tally.to_json()]})


def keep(spec: Pipeline, intake: Intake, source: DataFrame, into: Into) -> Tally:
    """Run the job. The tally names only the chunks of attempts that Spark accepted."""
    return Tally.sum(row.tally for row in source.mapInArrow(checked(KeepTask(intake, into), spec), _REPORT).collect())
