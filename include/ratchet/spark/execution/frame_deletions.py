"""Applies the rules in `transforms.deletions` to a DataFrame or SQL transform, by planning it for a stand-in source."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F
from pyspark.sql.types import StructField, StructType

from ratchet.sinks.port import Sink
from ratchet.sinks.types import DELETED
from ratchet.spark.data_types import data_type
from ratchet.spark.execution.statements import sql_errors
from ratchet.spark.query_plan import QueryPlan
from ratchet.spark.result import rows_of
from ratchet.spec.change_streams import event_columns, is_change_stream, operation_columns
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms import deletions
from ratchet.transforms.deletions import POSITION, Obstacle

_STAND_IN = 7_204_861_935
"""The only value of the range that stands in for the records, by which a plan shows that it still reads them."""
_ORIGIN = "ratchet.origin"
"""Spark keeps a column's metadata through filters, joins and aliases, and drops it from computed columns."""
_TRUNCATED = re.compile(r"\.\.\. [\d,]+ more (?:field|character)|Truncated plan of")
_KEEPS_EVERY_ROW = re.compile(r"(?:\W*(?:Project|Range) .*\n)+\s*== Physical Plan")


@dataclass(frozen=True)
class FrameDeletions:
    """`transform` returns the outputs for `records`, or for other rows with the same columns."""

    spec: Pipeline
    records: DataFrame
    transform: Callable[[DataFrame], Mapping[str, DataFrame]]

    def apply(self, outputs: Mapping[str, DataFrame]) -> dict[str, DataFrame]:
        """Return the outputs with a deletion for each change that an Upsert's filter drops.

        Raises:
            TransformError: A dropped change cannot become a deletion, or a total would include deletions.
        """
        for sink in deletions.summing_sinks(self.spec):
            rows = self._probed.get(sink.name)
            plan = "" if rows is None else _plan(rows.select(*(column.name for column in sink.needed)))
            if plan and not _reads(plan, operation_columns(self.spec.source)):
                raise deletions.summed_deletions(self.spec, sink)
        return {
            **outputs,
            **{sink.name: self._completed(sink, outputs) for sink in deletions.deleting_sinks(self.spec)},
        }

    def _completed(self, sink: Sink, outputs: Mapping[str, DataFrame]) -> DataFrame:
        rows = rows_of(self.spec, sink, outputs[sink.name])
        # With a constant as its only column, a plan has just the expressions that decide which rows exist.
        plan = _plan(self._probed[sink.name].select(F.lit(0))) if self._probed else ""
        reads_flag = _reads(plan, [DELETED.name])
        if _KEEPS_EVERY_ROW.match(plan) or (reads_flag and self._is_archive(sink)):
            return rows
        dropped = self.records if is_change_stream(self.spec.source) else self.records.where(DELETED.name)
        for frame in (rows, *([outputs[DEAD_LETTERS]] if DEAD_LETTERS in outputs else [])):
            dropped = _without(dropped, frame)
        if reads_flag:
            # A deletion that passes without its flag was dropped on purpose.
            unflagged = self.records.where(DELETED.name).withColumn(DELETED.name, F.lit(False))
            dropped = _without(dropped, self.transform(unflagged)[sink.name])
        fields = self._probed[sink.name].schema.fields if self._probed else []
        origins = {field.name: field.metadata[_ORIGIN] for field in fields if _ORIGIN in field.metadata}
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

    def _obstacle(self, sink: Sink, plan: str, origins: Mapping[str, str]) -> Obstacle | None:
        if str(_STAND_IN) not in plan or ("EvalPython" in plan and _reads(plan, [DELETED.name])):
            return Obstacle.OPAQUE
        if _reads(plan, event_columns(self.spec.source)):
            return Obstacle.EVENT
        return None if deletions.identifies_row(self.spec, sink, origins) else Obstacle.OTHER_KEY

    def _is_archive(self, sink: Sink) -> bool:
        """Return whether Spark proves that no deletion gives a row."""
        outputs = self._outputs(self._stand_in.withColumn(DELETED.name, F.lit(True)))
        plan = _plan(outputs[sink.name].select(F.lit(0))) if outputs else ""
        return bool(plan) and str(_STAND_IN) not in plan

    @cached_property
    def _stand_in(self) -> DataFrame:
        """One row of nulls that Spark cannot fold. Each column's expression has its name."""
        return self.records.sparkSession.range(_STAND_IN, _STAND_IN + 1).select(*map(_opaque, self.records.schema))

    @cached_property
    def _probed(self) -> Mapping[str, DataFrame]:
        return self._outputs(self._stand_in)

    def _outputs(self, records: DataFrame) -> Mapping[str, DataFrame]:
        try:
            return self.transform(records)
        except Exception:
            # The transform has succeeded on the real records, so it must have read the stand-in's nulls.
            return {}


def _opaque(field: StructField) -> Column:
    text = F.concat(F.lit(_marker(field.name)), F.col("id").cast("string"))
    value = F.from_json(text, StructType([StructField("value", field.dataType)]))["value"]
    return value.alias(field.name, metadata={_ORIGIN: field.name})


def _marker(name: str) -> str:
    return f"<ratchet {name}>"


def _plan(rows: DataFrame) -> str:
    return QueryPlan.of([rows]).optimized


def _reads(plan: str, names: Iterable[str]) -> bool:
    return bool(_TRUNCATED.search(plan)) or any(_marker(name) in plan for name in names)


def _without(records: DataFrame, rows: DataFrame) -> DataFrame:
    # A broadcast join keeps the records in their tasks.
    return records.join(F.broadcast(rows.select(*POSITION)), POSITION, "left_anti")
