"""The DataFrame execution path, which runs a DataFrame or SQL transform as one Spark job per sink."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from datetime import datetime
from functools import reduce

from py4j.protocol import Py4JError
from pyspark.errors import PySparkException
from pyspark.sql import Column, DataFrame, Observation
from pyspark.sql import functions as F

from ratchet.ledger.work import SinkVote, SliceWork
from ratchet.sinks.lookup import sink_of, sinks_of
from ratchet.sinks.writer import Into
from ratchet.spark.decode import TALLY, decode, total
from ratchet.spark.failure import is_sparks
from ratchet.spark.intake import Intake
from ratchet.spark.result import letters_of, rows_of
from ratchet.spark.screening import screened
from ratchet.spark.statements import run_statements, sql_errors
from ratchet.spark.tally import Tally
from ratchet.spark.writing import CheckFailed, write
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.spec.sql import Sql
from ratchet.transforms.lookups import reason_masker
from ratchet.transforms.result import check_names, raised
from ratchet.transforms.screen import Screen

_NO_ROWS = SinkVote((), 0, 0)
MIN_CACHED_OFFSETS = 20_000
"""The number of offsets from which caching the decoded records saves more than it costs."""

Step = Callable[[str], AbstractContextManager[None]]
"""Times a step by its name."""


def run(
    source: DataFrame, spec: Pipeline, intake: Intake, work: SliceWork, into: Into, screen: Screen, step: Step
) -> tuple[dict[str, SinkVote], Tally]:
    """Write a slice, a job for each sink; the first pass over the records also counts them.

    1. Read and decode; cache the records if several sinks need them.
    2. Transform the good ones.
    3. Check and write each sink's rows in one pass, until a row fails.
    4. If one failed, remove the bad records from every sink. The vote will not name the writers of step 3, so their
       rows are discarded like those of a repeated Spark task.
    5. Write the dead letters, and after step 4 all sinks.
    """
    with ExitStack() as stack:
        # Step 1
        with step("decode"):
            decoded = decode(source, intake, spec)
            if len(spec.sinks) > 1 and sum(map(len, work.ranges)) >= MIN_CACHED_OFFSETS:
                decoded = stack.enter_context(_cached(decoded))
            observation = Observation(f"read_{work.token.txid}_{work.token.slice}_{time.monotonic_ns()}")
            observed = decoded.observe(observation, *_aggregates())
        # Step 2
        with step("transform"):
            result = transform_decoded(spec, work.txn_time, observed)
            is_consumed = _is_consumed(observation)
            *declared, dead_letters = sinks_of(spec)
            rows = {sink.name: rows_of(spec, sink, result[sink.name]) for sink in declared}
        # Step 3
        votes: dict[str, SinkVote] = {}
        with suppress(CheckFailed):
            for sink in declared:
                with step(f"write {sink.name}"), sql_errors(spec, sink.name):
                    votes[sink.name] = write(rows[sink.name], sink, into, screen)
        tally = _collect_tally(observed, None if is_consumed else observation)
        dead = dead_letter_rows(spec, observed, result, errors=tally.errors)
        if dead is not None:
            rows[DEAD_LETTERS] = dead
        # Step 4
        if len(votes) < len(declared):
            with step("screen"):
                rows, votes = screened(spec, screen, decoded, rows), {}
        # Step 5: a lookup may have changed since step 4. With alternatives, only a whole record can be judged.
        recheck = screen if len(work.limits.alternatives) == 1 else None
        for sink in (*declared, dead_letters):
            if sink.name in rows.keys() - votes.keys():
                with step(f"write {sink.name}"), sql_errors(spec, sink.name):
                    votes[sink.name] = write(rows[sink.name], sink, into, None if sink is dead_letters else recheck)
        votes.setdefault(DEAD_LETTERS, _NO_ROWS)
    return votes, tally


def transform_decoded(spec: Pipeline, txn_time: datetime, decoded: DataFrame) -> dict[str, DataFrame]:
    """Transform the records that were decoded successfully, and return the results by sink."""
    return apply_transform(
        spec, txn_time, decoded.where(F.col("_error").isNull() & (F.col("_n") >= 0)).drop("_error", TALLY)
    )


def apply_transform(spec: Pipeline, txn_time: datetime, good: DataFrame) -> dict[str, DataFrame]:
    """Add `_txn_time` to valid records and transform them."""
    result = _call_transform(spec, good.withColumn("_txn_time", F.lit(txn_time)))
    position, letters = ["_partition", "_offset"], result.get(DEAD_LETTERS)
    if letters is None or not spec.source.value.may_give_several_rows:
        return result
    if not {*position, "_record"} <= set(letters.columns):
        # `letters_of` and `rows_of` report the missing column.
        return result
    # Only a record's first row is sure to carry its value.
    records = good.where(F.col("_n") == 0).select(*position, "_record")
    return {**result, DEAD_LETTERS: letters.drop("_record").join(records, position, "left")}


def _call_transform(spec: Pipeline, records: DataFrame) -> dict[str, DataFrame]:
    if isinstance(spec.transform, Sql):
        return run_statements(spec, records)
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


def dead_letter_rows(
    spec: Pipeline, observed: DataFrame, result: dict[str, DataFrame], errors: int
) -> DataFrame | None:
    """Return the dead letters from the decoder and the transform, or None if there can be none."""
    frames: list[DataFrame] = []
    if errors:
        bad = observed.where(F.col("_error").isNotNull())
        frames.append(bad.select("_partition", "_offset", "_record", F.col("_error").alias("error")))
    if DEAD_LETTERS in result:
        frames.append(result[DEAD_LETTERS])
    if not frames:
        return None
    letters = [rows_of(spec, sink_of(spec, DEAD_LETTERS), letters_of(spec, frame)) for frame in frames]
    return reduce(DataFrame.unionByName, letters)


@contextmanager
def _cached(decoded: DataFrame) -> Iterator[DataFrame]:
    """Cache the records, so that only the first pass reads Kafka and decodes."""
    persisted = decoded.persist()
    try:
        yield persisted
    finally:
        with suppress(PySparkException):  # A lost session has no cache, and raises its own error elsewhere.
            persisted.unpersist()


def _aggregates() -> list[Column]:
    """Collect the tasks' own tallies, because Spark evaluates every observed aggregate for every row."""
    # A string, which every kind of session converts for Python. The tallies are JSON without line breaks.
    return [F.concat_ws("\n", F.collect_list(TALLY)).alias("tallies")]


def _is_consumed(observation: Observation) -> bool:
    """Whether an action in the transform completed the observation. A classic session observes only the first."""
    java = getattr(observation, "_jo", None)
    return java is not None and java.future().isCompleted()


def _collect_tally(observed: DataFrame, observation: Observation | None) -> Tally:
    """Return the tally observed while writing, or compute it in another pass."""
    try:
        metrics = observation.get if observation is not None else {}
    except Py4JError:
        # A classic session raises where Spark Connect returns an empty observation.
        metrics = {}
    if not metrics:
        # A transform that drops everything may let Spark drop the read as well.
        metrics = observed.agg(*_aggregates()).collect()[0].asDict()
    return total((metrics["tallies"] or "").splitlines())
