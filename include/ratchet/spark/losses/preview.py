"""The Spark job with which a dry run looks for losses. It decodes a slice and returns only the tallies."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import pyarrow as pa
from pyspark.sql import DataFrame

from ratchet.spark.execution.intake import Intake
from ratchet.spark.execution.tally import Tally
from ratchet.spark.version_check import checked
from ratchet.spark.withholding import withholding
from ratchet.spec.pipeline import Pipeline


@dataclass(frozen=True)
class TallyTask:
    intake: Intake

    @property
    def private(self) -> bool:
        return self.intake.private

    @withholding
    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        yield pa.RecordBatch.from_pydict({"tally": [self.intake.tally(batches).to_json()]})


def tally_of(spec: Pipeline, intake: Intake, source: DataFrame) -> Tally:
    return Tally.sum(row.tally for row in source.mapInArrow(checked(TallyTask(intake), spec), "tally string").collect())
