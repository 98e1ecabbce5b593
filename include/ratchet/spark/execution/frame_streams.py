"""Finds out how a DataFrame or SQL transform treats unchanged values and truncations."""

from __future__ import annotations

from dataclasses import dataclass

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from ratchet.sinks.lookup import applies_whole_stream, sinks_of
from ratchet.sinks.port import Sink
from ratchet.sinks.types import DELETED
from ratchet.spark.data_types import data_type
from ratchet.spark.execution.frame_probe import FrameProbe, Plan
from ratchet.spec.change_streams import operation_columns
from ratchet.spec.columns import Column as Declared
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms import deletions
from ratchet.values import unchanged


@dataclass(frozen=True)
class FrameStreams:
    spec: Pipeline
    probe: FrameProbe

    def split(self, records: DataFrame) -> tuple[DataFrame, DataFrame | None]:
        """Return the records to transform, and the dead letters of those whose unchanged value would be read."""
        columns = self._read_columns() if applies_whole_stream(self.spec) else []
        if not columns:
            return records, None
        reasons = (F.when(_is_marker(column), unchanged.reason(column)) for column in columns)
        error = F.when(~F.col(DELETED.name), F.coalesce(*reasons))
        rejected = records.select(*deletions.POSITION, "_record", error.alias("error"))
        return records.where(error.isNull()), rejected.where(F.col("error").isNotNull())

    def clearing_sinks(self) -> list[str]:
        """Return the sinks in which every deletion deletes its key."""
        probe, flags = self.probe, operation_columns(self.spec.source)
        return [
            name
            for name in (sink.name for sink in deletions.deleting_sinks(self.spec))
            if probe.deletions(name, unflagged=True).is_empty
            and (not probe.selection(name).reads(flags) or probe.deletions(name).keeps_every_row)
        ]

    def _read_columns(self) -> list[Declared]:
        """Return the columns that can have the marker and that are used otherwise than by filling them in."""
        source = self.spec.source
        columns = [each for each in source.columns if each not in source.key_columns and unchanged.marker_of(each.type)]
        plans = [self._uses(sink) for sink in sinks_of(self.spec)[:-1]] if columns else []
        if columns and self.probe.has_output(DEAD_LETTERS):
            plans.append(self.probe.values(DEAD_LETTERS, ["error"]))
        return [each for each in columns if any(not plan.text or plan.reads([each.name]) for plan in plans)]

    def _uses(self, sink: Sink) -> Plan:
        probe, origins = self.probe, self.probe.origins(sink.name)
        # A union has the metadata of its first branch, and an archive's row need not be the previous version.
        may_fill = (
            sink.takes_deletions
            and deletions.identifies_row(self.spec, sink, origins)
            and "Union" not in probe.selection(sink.name).text
            and not probe.is_archive(sink.name)
        )
        filled = origins.keys() - set(sink.key_names) if may_fill else set[str]()
        return probe.values(sink.name, [DELETED.name, *(c.name for c in sink.needed if c.name not in filled)])


def _is_marker(column: Declared) -> Column:
    marker = unchanged.marker_of(column.type)
    value = F.array(*map(F.lit, marker)) if isinstance(marker, list) else F.lit(marker)
    return F.col(column.name) == value.cast(data_type(column.type))
