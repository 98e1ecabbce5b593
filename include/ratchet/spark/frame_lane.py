"""The DataFrame lane: Spark runs what a transform over DataFrames or in SQL plans; each sink is a job of its own."""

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
from ratchet.spark.statements import results, told
from ratchet.spark.tally import Tally
from ratchet.spark.writing import CheckFailed, write
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.spec.sql import Sql
from ratchet.transforms.result import check_names, raised
from ratchet.transforms.screen import Screen

NOTHING = SinkVote((), 0, 0)
KEEP_FROM = 20_000
"""From so many offsets it pays to keep the decoded records between the passes; below it costs more than it saves."""

Step = Callable[[str], AbstractContextManager[None]]
"""Times a step by its name."""


def run(
    given: DataFrame, spec: Pipeline, intake: Intake, work: SliceWork, into: Into, screen: Screen, step: Step
) -> tuple[dict[str, SinkVote], Tally]:
    """Write a slice, a job for each sink; the first pass over the records also counts them.

    1. Read and decode; where several sinks need the records they are kept.
    2. Transform the good ones.
    3. Check and write each sink's rows in one pass, until a row fails.
    4. If one failed, remove the bad records from every sink. The vote will not name the writers of step 3, so their
       rows are discarded like those of a repeated Spark task.
    5. Write the dead letters, and after step 4 all sinks.
    """
    with ExitStack() as kept:
        # Step 1
        with step("decode"):
            decoded = decode(given, intake, spec)
            if len(spec.sinks) > 1 and sum(map(len, work.ranges)) >= KEEP_FROM:
                decoded = kept.enter_context(_kept(decoded))
            observation = Observation(f"read_{work.token.txid}_{work.token.slice}_{time.monotonic_ns()}")
            observed = decoded.observe(observation, *_measures())
        # Step 2
        with step("transform"):
            result = transformed(spec, work.txn_time, observed)
            spent = _is_spent(observation)
            *declared, dead_letters = sinks_of(spec)
            rows = {sink.name: rows_of(spec, sink, result[sink.name]) for sink in declared}
        # Step 3
        votes: dict[str, SinkVote] = {}
        with suppress(CheckFailed):
            for sink in declared:
                with step(f"write {sink.name}"), told(spec, sink.name):
                    votes[sink.name] = write(rows[sink.name], sink, into, screen)
        tally = _seen(observed, None if spent else observation)
        dead = dead_letter_rows(spec, observed, result, errors=tally.errors)
        if dead is not None:
            rows[DEAD_LETTERS] = dead
        # Step 4
        if len(votes) < len(declared):
            with step("screen"):
                rows, votes = screened(spec, screen, decoded, rows), {}
        # Step 5: a lookup may have changed since step 4. With alternatives, only a whole record can be judged.
        again = screen if len(work.limits.alternatives) == 1 else None
        for sink in (*declared, dead_letters):
            if sink.name in rows.keys() - votes.keys():
                with step(f"write {sink.name}"), told(spec, sink.name):
                    votes[sink.name] = write(rows[sink.name], sink, into, None if sink is dead_letters else again)
        votes.setdefault(DEAD_LETTERS, NOTHING)
    return votes, tally


def transformed(spec: Pipeline, txn_time: datetime, decoded: DataFrame) -> dict[str, DataFrame]:
    """What the transform makes of the good records, by sink."""
    return applied(spec, txn_time, decoded.where(F.col("_error").isNull() & (F.col("_n") >= 0)).drop("_error", TALLY))


def applied(spec: Pipeline, txn_time: datetime, good: DataFrame) -> dict[str, DataFrame]:
    """What the transform makes of good records, which have the time of their transaction then."""
    result = _results(spec, good.withColumn("_txn_time", F.lit(txn_time)))
    position, letters = ["_partition", "_offset"], result.get(DEAD_LETTERS)
    if letters is None or not spec.source.value.may_give_several_rows:
        return result
    if not {*position, "_record"} <= set(letters.columns):
        # `letters_of` and `rows_of` report the missing column.
        return result
    # Only a record's first row is sure to carry its value.
    records = good.where(F.col("_n") == 0).select(*position, "_record")
    return {**result, DEAD_LETTERS: letters.drop("_record").join(records, position, "left")}


def _results(spec: Pipeline, given: DataFrame) -> dict[str, DataFrame]:
    if isinstance(spec.transform, Sql):
        return results(spec, given)
    function = spec.load_transform()
    assert function is not None
    try:
        returned = function(given)
    except Exception as error:
        if spec.private and not is_sparks(error):
            raise raised(spec, error) from None
        raise
    return check_names(spec, returned, DataFrame, "DataFrame")


def dead_letter_rows(
    spec: Pipeline, observed: DataFrame, result: dict[str, DataFrame], errors: int
) -> DataFrame | None:
    """The rows of the dead letters' sink, from the decoder and from the transform; None if there can be none."""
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
def _kept(decoded: DataFrame) -> Iterator[DataFrame]:
    """The records, decoded by whichever pass comes first; later ones neither read Kafka nor decode again."""
    kept = decoded.persist()
    try:
        yield kept
    finally:
        with suppress(PySparkException):  # a session that is lost has kept nothing, and has an error of its own
            kept.unpersist()


def _measures() -> list[Column]:
    """Collect the tasks' own tallies, because Spark evaluates every measure for every row."""
    # A string, which every kind of session converts for Python. The tallies are JSON without line breaks.
    return [F.concat_ws("\n", F.collect_list(TALLY)).alias("tallies")]


def _is_spent(observation: Observation) -> bool:
    """Whether an action of the transform's own has filled it: a classic session counts the first one alone."""
    java = getattr(observation, "_jo", None)
    return java is not None and java.future().isCompleted()


def _seen(observed: DataFrame, observation: Observation | None) -> Tally:
    """What a pass over all records tells: the writing's own, or where that was not observed one more."""
    try:
        seen = observation.get if observation is not None else {}
    except Py4JError:
        # What a Connect server leaves empty, a classic session cannot even read.
        seen = {}
    if not seen:
        # A transform that drops everything may let Spark drop the read as well.
        seen = observed.agg(*_measures()).collect()[0].asDict()
    return total((seen["tallies"] or "").splitlines())
