"""The DataFrame execution path: one Spark job reads a slice, and another transforms it and writes all sinks."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from datetime import datetime
from functools import partial

from pyspark.errors import PySparkException
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from ratchet.ledger.work import SinkVote, SliceWork
from ratchet.sinks.lookup import applies_whole_stream, sink_of, sinks_of
from ratchet.sinks.writer import Into, Written, vote_for
from ratchet.spark import rounded_decimals
from ratchet.spark.batch_limits import MAX_ROW_BYTES, batch_limits
from ratchet.spark.execution.frame_deletions import FrameDeletions
from ratchet.spark.execution.frame_probe import FrameProbe
from ratchet.spark.execution.frame_streams import FrameStreams
from ratchet.spark.execution.intake import Intake
from ratchet.spark.execution.record_cache import RECORD_GUARD, record_cache
from ratchet.spark.execution.screening import reject
from ratchet.spark.execution.statements import is_statement_error, needs_numbering, run_statements, sql_errors
from ratchet.spark.execution.tally import Tally
from ratchet.spark.failure import is_sparks
from ratchet.spark.plan_dates import check_dates
from ratchet.spark.query_plan import QueryPlan
from ratchet.spark.result import letters_of, rows_of
from ratchet.spark.writing import CheckFailed, Writing, write
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.spec.sql import Sql
from ratchet.transforms.lookups import reason_masker
from ratchet.transforms.result import check_names, raised
from ratchet.transforms.screen import Screen

MIN_TUNED_OFFSETS = 20_000
"""The number of offsets from which tuning the cache and the batches saves more than it costs."""

Step = Callable[[str], AbstractContextManager[None]]
"""Times a step by its name."""


def run(
    source: DataFrame, spec: Pipeline, intake: Intake, work: SliceWork, into: Into, screen: Screen, step: Step
) -> tuple[dict[str, SinkVote], Tally, tuple[str, ...]]:
    """Write a slice, and return its votes, its tally and the warnings about its transform.

    1. Call the transform, and inspect its plan.
    2. Read, keep, decode and cache the records, and write the decoder's dead letters.
    3. Check and write the rows of all sinks.
    4. If a row failed, remove the bad records from every sink and write again. The vote will not name the writers of
       step 3, so their rows are discarded like those of a repeated Spark task.
    """
    # Tuning assumes that the transform does not enlarge rows a hundredfold. A retry assumes nothing.
    is_tuned = sum(map(len, work.ranges)) >= MIN_TUNED_OFFSETS and work.token.try_number == 1
    with batch_limits(source.sparkSession) as lift_byte_limit, record_cache(source, spec, intake, into) as cache:
        # Step 1
        with step("transform"):
            result = apply_transform(spec, work.txn_time, cache.rows, numbered=False)
            rows = {sink.name: rows_of(spec, sink, result[sink.name]) for sink in sinks_of(spec)[:-1]}
            if DEAD_LETTERS in result:
                rows[DEAD_LETTERS] = _letter_rows(spec, result[DEAD_LETTERS])
            # SQL was validated with the spec.
            is_sql = isinstance(spec.transform, Sql)
            plan = QueryPlan.of(rows.values()) if is_tuned or not is_sql else QueryPlan("", "")
            check_dates(spec, plan.analyzed)
        # Step 2
        with step("decode"):
            tally, undecodable = cache.fill(omit_record=is_tuned and not plan.may_evaluate(RECORD_GUARD))
            tally.add_clearing_sinks(lambda _: clearing_sinks(spec, work.txn_time, cache.rows))
        # Step 3
        with step("write"):
            if is_tuned and tally.row_bytes <= MAX_ROW_BYTES:
                lift_byte_limit()
            try:
                written, findings = _write(spec, rows, into, screen), []
            except CheckFailed as failure:
                written, findings = {}, failure.findings
        # Step 4
        if findings:
            with step("screen"):
                rows = reject(spec, screen, source, intake, rows, findings)
                # A lookup may have changed since step 3. With alternatives, only a whole record can be judged.
                written = _write(spec, rows, into, screen if len(work.limits.alternatives) == 1 else None)
    written[DEAD_LETTERS] = [*undecodable, *written.get(DEAD_LETTERS, ())]
    return {name: vote_for(writers) for name, writers in written.items()}, tally, () if is_sql else plan.warnings


def _write(spec: Pipeline, rows: dict[str, DataFrame], into: Into, screen: Screen | None) -> dict[str, list[Written]]:
    def task(name: str) -> Writing:
        return Writing(sink_of(spec, name), into, None if name == DEAD_LETTERS else screen, needs_numbering(spec, name))

    try:
        return write([(frame, task(name)) for name, frame in rows.items()])
    except PySparkException as error:
        # Spark's error does not say which statement failed, so evaluate each by itself.
        for name, frame in rows.items() if is_statement_error(spec, error) else ():
            with sql_errors(spec, name):
                frame.write.save(format="noop", mode="overwrite")
        raise


def apply_transform(
    spec: Pipeline, txn_time: datetime, good: DataFrame, *, numbered: bool = True
) -> dict[str, DataFrame]:
    """Add `_txn_time` to valid records and transform them. See `run_statements` for `numbered`."""
    probe = _probe(spec, txn_time, good)
    records, rejected = FrameStreams(spec, probe).split(probe.records)
    result = _call_transform(spec, records, numbered)
    if result and rounded_decimals.may_pad(spec):
        guarded = rounded_decimals.guarded(spec, records, QueryPlan.of(result.values()).analyzed)
        if guarded is not records:
            records, result = guarded, _call_transform(spec, guarded, numbered)
    result = FrameDeletions(spec, records, probe).apply(result)
    if rejected is not None and DEAD_LETTERS in result:
        own = result[DEAD_LETTERS]
        # `letters_of` and `rows_of` report a missing column.
        is_valid = {"_partition", "_offset", "_record"} <= set(own.columns)
        rejected = rejected.unionByName(own, allowMissingColumns=True) if is_valid else own
    if rejected is not None:
        result[DEAD_LETTERS] = rejected
    position, letters = ["_partition", "_offset"], result.get(DEAD_LETTERS)
    if letters is None or not spec.source.value.may_give_several_rows:
        return result
    if not {*position, "_record"} <= set(letters.columns):
        # `letters_of` and `rows_of` report the missing column.
        return result
    # Only a record's first row is sure to carry its value.
    records = good.where(F.col("_n") == 0).select(*position, "_record")
    return {**result, DEAD_LETTERS: letters.drop("_record").join(records, position, "left")}


def clearing_sinks(spec: Pipeline, txn_time: datetime, good: DataFrame) -> list[str]:
    """Return the sinks that follow a truncation of the source table."""
    return FrameStreams(spec, _probe(spec, txn_time, good)).clearing_sinks() if applies_whole_stream(spec) else []


def _probe(spec: Pipeline, txn_time: datetime, good: DataFrame) -> FrameProbe:
    return FrameProbe(good.withColumn("_txn_time", F.lit(txn_time)), partial(_call_transform, spec, numbered=False))


def _call_transform(spec: Pipeline, records: DataFrame, numbered: bool) -> dict[str, DataFrame]:
    if isinstance(spec.transform, Sql):
        return run_statements(spec, records, numbered=numbered)
    function = spec.load_transform()
    assert function is not None
    try:
        returned = function(records)
    except Exception as error:
        if spec.private and not is_sparks(error):
            raise raised(spec, error) from None
        raise
    result = check_names(spec, returned, DataFrame, "DataFrame")
    return {name: _mask_reasons(rows) if name == DEAD_LETTERS else rows for name, rows in result.items()}


def _mask_reasons(letters: DataFrame) -> DataFrame:
    mask = reason_masker()
    if mask is None or "error" not in letters.columns:
        return letters
    # With regexp_replace, the query plan in Spark's UI and logs would show the secrets.
    masked = F.udf(lambda reason: reason and mask(reason), useArrow=False)
    return letters.withColumn("error", masked(F.col("error").cast("string")))


def dead_letter_rows(spec: Pipeline, decoded: DataFrame, result: dict[str, DataFrame]) -> DataFrame:
    """Return the dead letters from the decoder and the transform."""
    bad = decoded.where(F.col("_error").isNotNull())
    letters = _letter_rows(spec, bad.select("_partition", "_offset", "_record", F.col("_error").alias("error")))
    return letters.unionByName(_letter_rows(spec, result[DEAD_LETTERS])) if DEAD_LETTERS in result else letters


def _letter_rows(spec: Pipeline, rejected: DataFrame) -> DataFrame:
    return rows_of(spec, sink_of(spec, DEAD_LETTERS), letters_of(spec, rejected))
