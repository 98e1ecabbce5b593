"""Transforms over DataFrames and in SQL in a test: their records come from this process, and their rows go to it."""

from __future__ import annotations

import os
import sys

import pyarrow as pa
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql.types import StructType

from ratchet.extras import require
from ratchet.sinks.lookup import sink_of
from ratchet.spark.engine import SETTINGS
from ratchet.spark.execution import frame_lane
from ratchet.spark.execution.decode import good_fields
from ratchet.spark.execution.frame_trial import FrameTrial
from ratchet.spark.execution.record_path import RecordPath
from ratchet.spark.execution.statements import sql_errors
from ratchet.spark.failure import explained
from ratchet.spark.result import letters_of, rows_of
from ratchet.spark.shipping.sender import sending_in_test
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms.lookups import provided


def transformed(path: RecordPath, session: SparkSession | None, records: pa.Table) -> dict[str, pa.Table]:
    """{sink: what the transform gives it, with positions}; raises what a job of the DataFrame lane raises."""
    spec, spark = path.spec, session or local_session()
    with (
        provided(spec, path.intake.servers.endpoints),
        explained(spec.name, str(spec.transform), lambda: None, spec.private),
        sending_in_test(spark, spec),
    ):
        good = spark.createDataFrame(records.drop_columns("_txn_time"), StructType(good_fields(spec.source)))
        # Rows are numbered within a Spark partition, so those of one record must share one, as they do in a run.
        good = good.coalesce(1)
        outputs = frame_lane.apply_transform(spec, path.txn_time, good)
        result = outputs.frames
        given = {**result, DEAD_LETTERS: letters_of(spec, result[DEAD_LETTERS])} if DEAD_LETTERS in result else result
        rows = {name: rows_of(spec, sink_of(spec, name), frame) for name, frame in given.items()}
        if isinstance(spec.transform, str) and path.probes:
            FrameTrial(spec, path.txn_time, good, outputs.is_opaque).run()
        return {name: _taken(spec, name, frame) for name, frame in rows.items()}


def clearing_sinks(path: RecordPath, session: SparkSession | None) -> list[str]:
    """Return the sinks that follow a truncation of the source table."""
    spec, spark = path.spec, session or local_session()
    with provided(spec, path.intake.servers.endpoints), sending_in_test(spark, spec):
        good = spark.createDataFrame([], StructType(good_fields(spec.source)))
        return frame_lane.clearing_sinks(spec, path.txn_time, good)


def _taken(spec: Pipeline, name: str, rows: DataFrame) -> pa.Table:
    with sql_errors(spec, name):
        return rows.toArrow()


def local_session() -> SparkSession:
    """The session of this process, or a new one of one thread, which ends with it."""
    require("spark", "Testing a DataFrame or SQL transform without passing a Spark session")
    # Those of its workers that are not started by a person's PYSPARK_PYTHON must find this library.
    os.environ.setdefault("PYSPARK_PYTHON", sys.executable)
    builder = SparkSession.builder.master("local[1]").appName("ratchet.testing")
    settings: dict[str, bool | float | int | str | None] = {
        **SETTINGS,
        "spark.driver.bindAddress": "127.0.0.1",
        "spark.driver.host": "127.0.0.1",
        "spark.sql.shuffle.partitions": "1",
        "spark.ui.enabled": "false",
    }
    return builder.config(map=settings).getOrCreate()
