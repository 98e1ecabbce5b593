"""Runs SQL transforms as Spark expressions, keeping each row's source position."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from pyspark.errors import AnalysisException, PySparkException, PythonException
from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as F

from ratchet.errors import TransformError
from ratchet.sinks.lookup import sink_of
from ratchet.spark.execution.environment import Environment
from ratchet.spark.failure import is_of_the_engine, said
from ratchet.spark.plans.positions import check_positions
from ratchet.spark.plans.refusals import Refusal
from ratchet.spark.plans.tree import HIDDEN
from ratchet.spark.query_plan import QueryPlan
from ratchet.spec.functions import SUMS_BELONG_TO_SINKS
from ratchet.spec.metadata import METADATA, without_metadata
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.spec.sql import Sql
from ratchet.spec.statement import Statement, statement_of
from ratchet.transforms.result import missing_column

_POSITION = f"{HIDDEN}_place"
"""A struct that carries the hidden columns, since a statement may select columns with the same names."""
_SOURCE = f"{HIDDEN}_partition"
"""The column by which the checks of a plan recognize the records."""
_ERROR_LOCATION = re.compile(
    r"== SQL \(line (\d+), position (\d+)\) ==|\(line (\d+), pos (\d+)\)|; line (\d+) pos (\d+)"
)
_TAIL = re.compile(r" SQLSTATE: \w+|\n== SQL|; line \d+ pos \d+")
_AGGREGATES = ("MISSING_GROUP_BY", "MISSING_AGGREGATION", "UNSUPPORTED_GROUPING_EXPRESSION")


def run_statements(environment: Environment, records: DataFrame) -> dict[str, DataFrame]:
    """Return each statement's result by sink, with the hidden position columns.

    Spark analyzes the statements but reads nothing yet. Raises TransformError for an invalid statement.
    The caller applies `Numbering` where `needs_numbering` says so.
    """
    spec = environment.spec
    assert isinstance(spec.transform, Sql)
    return {
        name: _apply_statement(environment, name, statement_of(text), records)
        for name, text in spec.transform.statements.items()
    }


def needs_numbering(spec: Pipeline, name: str) -> bool:
    """Return whether a sink's statement generates rows without setting `_n`."""
    if not isinstance(spec.transform, Sql) or name == DEAD_LETTERS:
        return False
    statement = statement_of(spec.transform.statements[name])
    return statement.makes_rows and "_n" not in statement.made


def is_statement_error(spec: Pipeline, error: PySparkException) -> bool:
    is_sql_error = isinstance(error, AnalysisException) or _ERROR_LOCATION.search(str(error)) is not None
    has_other_cause = isinstance(error, PythonException) or is_of_the_engine(error)
    return isinstance(spec.transform, Sql) and is_sql_error and not has_other_cause


@contextmanager
def sql_errors(spec: Pipeline, name: str) -> Iterator[None]:
    """Convert Spark's analysis and runtime errors to a TransformError with the statement and the location."""
    try:
        yield
    except PySparkException as error:
        if not is_statement_error(spec, error):
            raise
        location = _ERROR_LOCATION.search(str(error))
        message, *_ = _TAIL.split(said(error, spec.private), maxsplit=1)
        message = message.strip().rstrip(".")
        is_aggregate = (error.getCondition() or "").startswith(_AGGREGATES)
        remedy = SUMS_BELONG_TO_SINKS if is_aggregate else "correct the statement"
        failure = TransformError(f"{spec.name}: statement {name!r}{_format_location(location)}: {message}; {remedy}")
        raise failure from (None if spec.private else error)


def _apply_statement(environment: Environment, name: str, statement: Statement, records: DataFrame) -> DataFrame:
    def expression(text: str) -> Column:
        return F.expr(without_metadata(environment.timed(text, statement.generated), statement.alias, metadata))

    spec, metadata = environment.spec, [*sorted(METADATA - {"_deleted"}), _SOURCE]
    hidden = ["_partition", "_offset", "_n", "_record", *(["_deleted"] if spec.source.deletes else [])]
    with sql_errors(spec, name):
        frame = records.select("*", F.col("_partition").alias(_SOURCE)).alias(statement.alias)
        for generator in statement.generators:
            frame = frame.select("*", expression(generator))
        if statement.condition is not None:
            frame = frame.where(expression(statement.condition))
        frame = frame.select(*map(expression, statement.items), F.struct(*hidden).alias(_POSITION))
        names = frame.schema.names
    actual_names = {each.lower(): each for each in names}
    counts = Counter(each.lower() for each in names)
    declared = sink_of(spec, name).needed if name != DEAD_LETTERS else ()
    wanted = [column.name for column in declared] or ["error"]
    for each in (*wanted, *sorted(statement.made)):
        if counts[each.lower()] > 1:
            raise TransformError(
                f"{spec.name}: statement {name!r} returns column {each!r} {counts[each.lower()]} times. Return it "
                f"only once, for example with `* except ({each})`."
            )
    for column in declared:
        if column.name.lower() not in actual_names:
            raise missing_column(spec, name, column, names)
    picked = [F.col(actual_names[each.lower()]).alias(each) for each in wanted if each.lower() in actual_names]
    position = [F.col(_POSITION)[each].alias(each) for each in hidden if each not in statement.made]
    rows = frame.select(*picked, *sorted(statement.made), *position)
    if statement.makes_rows and "_n" in environment.named:
        try:
            check_positions(QueryPlan.of([rows]).outputs(1)[0], environment.named)
        except Refusal as refusal:
            raise TransformError(f"{spec.name}: statement {name!r} {refusal}") from None
    return rows


def _format_location(location: re.Match[str] | None) -> str:
    """Format the location in a Spark error, counting lines and characters from 1."""
    if location is None:
        return ""
    line, position = (int(number) for number in location.groups() if number)
    # A position counts from 1, and what Spark calls pos from 0.
    return f", line {line}, character {position + (location[1] is None)}"
