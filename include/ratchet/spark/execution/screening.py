"""Row checks on the DataFrame path, where a record's rows for different sinks are in different tasks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

import pyarrow as pa
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from ratchet.sinks.lookup import sink_of, sinks_of
from ratchet.spark.execution.decode import decode
from ratchet.spark.execution.intake import Intake
from ratchet.spark.execution.statements import sql_errors
from ratchet.spark.result import letters_of, rows_of
from ratchet.spark.version_check import checked
from ratchet.spark.withholding import withholding
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms.screen import Finding, Screen

_POSITION = ["_partition", "_offset"]
_FINDINGS = "alternative int, partition int, offset bigint, error string"
_FINDINGS_ARROW = pa.schema(zip(Finding._fields, (pa.int32(), pa.int32(), pa.int64(), pa.string()), strict=True))


@dataclass(frozen=True)
class Inspection:
    """A Spark task that reports the rows of one sink that fail a check."""

    screen: Screen
    sink: str

    @property
    def private(self) -> bool:
        return self.screen.private

    @withholding
    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        for batch in batches:
            _, findings = self.screen.inspect(self.sink, pa.Table.from_batches([batch]))
            if findings:
                yield pa.RecordBatch.from_pylist([finding._asdict() for finding in set(findings)], _FINDINGS_ARROW)


def screened(
    spec: Pipeline, screen: Screen, source: DataFrame, intake: Intake, outputs: Mapping[str, DataFrame]
) -> dict[str, DataFrame]:
    """Remove every row of each bad record from the outputs, and add one dead letter for the record.

    This runs a job per sink. The driver holds the positions and errors of one slice's bad records, and no values.

    Raises:
        BadRow: A record is bad, and the pipeline does not make it a dead letter.
    """
    findings: list[Finding] = []
    for sink in sinks_of(spec)[:-1]:
        with sql_errors(spec, sink.name):
            reports = outputs[sink.name].mapInArrow(checked(Inspection(screen, sink.name)), _FINDINGS)
            findings += map(Finding._make, reports.collect())
    return reject(spec, screen, source, intake, outputs, findings)


def reject(
    spec: Pipeline,
    screen: Screen,
    source: DataFrame,
    intake: Intake,
    outputs: Mapping[str, DataFrame],
    findings: list[Finding],
) -> dict[str, DataFrame]:
    """Like `screened`, for known findings. The bad records are read again for their bytes."""
    errors = screen.decide(findings)
    if not errors:
        return dict(outputs)
    partitions, offsets = zip(*errors, strict=True)
    columns = [pa.array(partitions, pa.int32()), pa.array(offsets, pa.int64()), pa.array(errors.values(), pa.string())]
    decoded = decode(source, replace(intake, offsets=offsets, replay=None), spec)
    # A broadcast join keeps the rows in their tasks and in their order.
    bad = F.broadcast(decoded.sparkSession.createDataFrame(pa.table(columns, [*_POSITION, "error"])))
    result = {name: rows.join(bad, _POSITION, "left_anti").select(rows.columns) for name, rows in outputs.items()}
    records = decoded.where(F.col("_n") == 0).select(*_POSITION, "_record").join(bad, _POSITION)
    if records.count() != len(errors):
        raise screen.foreign_row()
    letters = rows_of(spec, sink_of(spec, DEAD_LETTERS), letters_of(spec, records, trusted=True))
    result[DEAD_LETTERS] = result[DEAD_LETTERS].unionByName(letters) if DEAD_LETTERS in result else letters
    return result
