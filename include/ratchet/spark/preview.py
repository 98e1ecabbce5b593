"""Previews a slice's output with the code that processes slices, without writing anything."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
from pyspark.sql import SparkSession

from ratchet.errors import SettingsError
from ratchet.ledger.work import OffsetRange, SliceWork
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.types import POSITION
from ratchet.spark import slice as slices
from ratchet.spark.execution.intake import Intake, parts_of, spark_source_reason
from ratchet.spark.execution.record_path import RecordPath
from ratchet.spark.execution.tally import Tally
from ratchet.spark.output_checks import check_outputs
from ratchet.spark.servers import Servers
from ratchet.spec.pipeline import Pipeline
from ratchet.transforms.kinds import spark_reason
from ratchet.values.withheld import WITHHELD, kept_out

MAX_ROWS = 1000
"""The limit per sink, since one record can produce any number of rows."""
MAX_CHECKED_ROWS = 100_000
"""The number of rows per sink that are fetched from Spark to be checked."""
_POSITION_NAMES = tuple(column.name for column in POSITION)


@dataclass(frozen=True)
class Preview:
    """The rows that each sink would receive, including dead letters. Rows with the same key are not yet merged."""

    pipeline: str
    ranges: tuple[OffsetRange, ...]
    engine: str
    """Where it was computed."""
    sinks: Mapping[str, tuple[Mapping[str, Any], ...]]
    """{sink: rows}, in the order of the records."""
    warnings: tuple[str, ...] = ()
    """The command adds those of `ratchet validate`."""


def preview(spec: Pipeline, work: SliceWork, servers: Servers, spark: SparkSession | None) -> Preview:
    """Compute a slice's rows in Spark, or in this process if `spark` is None.

    Raises the errors of `run_slice`, and SettingsError if the pipeline needs Spark and has no session.
    """
    if not any(map(len, work.ranges)):
        return Preview(spec.name, (), "nothing to read", {sink.name: () for sink in sinks_of(spec)})
    if spark is None:
        tables, engine = _run_locally(spec, work, servers), "this process"
    else:
        tables, engine = slices.given(spark, spec, work, servers, MAX_CHECKED_ROWS), "Spark"
    with kept_out(spec.private):
        check_outputs(spec, tables, work.ranges)
    sinks = {sink.name: _rows(tables.get(sink.name), private=spec.private) for sink in sinks_of(spec)}
    return Preview(spec.name, tuple(r.told for r in work.ranges), engine, sinks)


def _run_locally(spec: Pipeline, work: SliceWork, servers: Servers) -> dict[str, pa.Table]:
    """Process the slice as one task, without Spark."""
    reason = spark_reason(spec) or spark_source_reason(spec.source, servers.kafka)
    if reason:
        raise SettingsError(f"{spec.name}: this requires Spark because {reason}. Set RATCHET_SPARK=sc://HOST:15002")
    parts = parts_of(work.ranges)
    path = RecordPath.of(spec, Intake.of(spec, work.topics, servers, parts).for_work(work), work)
    with kept_out(spec.private):
        return path.tables(pa.record_batch({"part": range(len(parts))}), Tally())


def _rows(table: pa.Table | None, *, private: bool) -> tuple[dict[str, Any], ...]:
    """Return a sink's first rows, with values redacted for a private pipeline."""
    if table is None:
        return ()
    rows = table.slice(0, MAX_ROWS).to_pylist()
    if private:
        rows = [{c: v if c in _POSITION_NAMES or v is None else WITHHELD for c, v in row.items()} for row in rows]
    return tuple(rows)
