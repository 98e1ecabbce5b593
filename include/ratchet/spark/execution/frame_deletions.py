"""Applies the rules in `transforms.deletions` to a DataFrame or SQL transform."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from ratchet.sinks.port import Sink
from ratchet.sinks.types import DELETED
from ratchet.spark.data_types import data_type
from ratchet.spark.execution.frame_probe import FrameProbe, Plan
from ratchet.spark.execution.statements import sql_errors
from ratchet.spark.result import rows_of
from ratchet.spec.change_streams import event_columns, is_change_stream, operation_columns
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms import deletions
from ratchet.transforms.deletions import POSITION, Obstacle


@dataclass(frozen=True)
class FrameDeletions:
    spec: Pipeline
    records: DataFrame
    probe: FrameProbe

    def apply(self, outputs: Mapping[str, DataFrame]) -> dict[str, DataFrame]:
        """Return the outputs with a deletion for each change that an Upsert's filter drops.

        Raises:
            TransformError: A dropped change cannot become a deletion, or a total would include deletions.
        """
        for sink in deletions.summing_sinks(self.spec):
            plan = self.probe.values(sink.name, (column.name for column in sink.needed))
            if plan.text and not plan.reads(operation_columns(self.spec.source)):
                raise deletions.summed_deletions(self.spec, sink)
        return {
            **outputs,
            **{sink.name: self._completed(sink, outputs) for sink in deletions.deleting_sinks(self.spec)},
        }

    def _completed(self, sink: Sink, outputs: Mapping[str, DataFrame]) -> DataFrame:
        rows, plan = rows_of(self.spec, sink, outputs[sink.name]), self.probe.selection(sink.name)
        if plan.keeps_every_row or self.probe.is_archive(sink.name):
            return rows
        dropped = self.records if is_change_stream(self.spec.source) else self.records.where(DELETED.name)
        for frame in (rows, *([outputs[DEAD_LETTERS]] if DEAD_LETTERS in outputs else [])):
            dropped = _without(dropped, frame)
        if plan.reads([DELETED.name]):
            # A deletion that passes without its flag was dropped on purpose.
            unflagged = self.records.where(DELETED.name).withColumn(DELETED.name, F.lit(False))
            dropped = _without(dropped, self.probe.transform(unflagged)[sink.name])
        origins = self.probe.origins(sink.name)
        if obstacle := self._obstacle(sink, plan, origins):
            with sql_errors(self.spec, sink.name):
                first = dropped.select(*POSITION).orderBy(*POSITION).first()
            if first:
                raise deletions.dropped_change(self.spec, sink, first[0], first[1], obstacle)
            return rows
        values = (
            (F.col(origins[c.name]) if c.name in sink.deletes_by else F.lit(None)).cast(data_type(c.type)).alias(c.name)
            for c in sink.needed
        )
        return rows.unionByName(dropped.select(*values, F.lit(True).alias(DELETED.name), *POSITION, "_n"))

    def _obstacle(self, sink: Sink, plan: Plan, origins: Mapping[str, str]) -> Obstacle | None:
        if not plan.has_records or ("EvalPython" in plan.text and plan.reads([DELETED.name])):
            return Obstacle.OPAQUE
        if plan.reads(event_columns(self.spec.source)):
            return Obstacle.EVENT
        return None if deletions.identifies_row(self.spec, sink, origins) else Obstacle.OTHER_KEY


def _without(records: DataFrame, rows: DataFrame) -> DataFrame:
    # A broadcast join keeps the records in their tasks.
    return records.join(F.broadcast(rows.select(*POSITION)), POSITION, "left_anti")
