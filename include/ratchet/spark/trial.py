"""The dry run of a release, which processes dead letters with the current code and writes nothing."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

import pyarrow as pa
from pyspark.sql import SparkSession

from ratchet.errors import SettingsError
from ratchet.ledger.work import SliceWork
from ratchet.source.letters import letters_of
from ratchet.spark import slice as slices
from ratchet.spark.execution.intake import Intake, parts_of
from ratchet.spark.execution.record_path import RecordPath
from ratchet.spark.execution.tally import Tally
from ratchet.spark.losses import report
from ratchet.spark.servers import Servers
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms.kinds import spark_reason
from ratchet.values.endpoint import Endpoint
from ratchet.values.withheld import kept_out


def failing(
    spec: Pipeline,
    works: Sequence[SliceWork],
    ledger_url: str,
    endpoints: Mapping[str, Endpoint],
    spark: SparkSession | None,
) -> dict[str, int]:
    """Count, by error, the dead letters that would fail again.

    Runs in this process if `spark` is None. Raises the errors of `run_slice`, and SettingsError if the transform needs
    Spark and has no session.
    """
    if spark is not None:
        return slices.failing(spark, spec, works, ledger_url, endpoints)
    only_spark = spark_reason(spec)
    if only_spark:
        raise SettingsError(f"{spec.name}: this requires Spark because {only_spark}. Set RATCHET_SPARK=sc://HOST:15002")
    errors: Counter[str] = Counter()
    for work in works:
        parts = parts_of(work.ranges)
        letters, servers = letters_of(work, ledger_url), Servers({}, endpoints)
        path = RecordPath.of(spec, Intake.of(spec, work.topics, servers, parts, letters).for_work(work), work)
        with kept_out(spec.private):
            for name, rows in path.rows(iter([pa.record_batch({"part": range(len(parts))})]), tally := Tally()):
                errors.update(rows["error"].to_pylist() if name == DEAD_LETTERS else ())
        report.check(work, tally.losses, ())
    return dict(errors)
