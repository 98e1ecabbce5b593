"""What a transform returned, held against the spec; the same errors for tables and for DataFrames."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, TypeVar, cast

from ratchet.errors import RatchetError, TransformError
from ratchet.sinks.lookup import sink_of
from ratchet.sinks.types import DELETED
from ratchet.spec.columns import Column
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.spec.sql import Sql
from ratchet.transforms.multiplied import REMEDY
from ratchet.values.own_code import frames_of, package_of, place
from ratchet.values.withheld import named

T = TypeVar("T")

RECORD_PARTS = ("timestamp", "key", "value", "headers")
"""What a dead letter keeps of its record, from `_record`."""
GIVEN_UP = "given up by the transform"
"""The reason of a dead letter for which the transform gives none."""
ESCAPED_NUL = "\0", "\\u0000"
"""A reason may quote a NUL character, which PostgreSQL's text cannot hold."""


def check_names(spec: Pipeline, result: object, kind: type[T] | Any, noun: str) -> dict[str, T]:
    """The result by sink; TransformError that names what is missing, unknown or no `noun`."""
    wanted = [sink.name for sink in spec.sinks if not sink.derived_from]
    if not isinstance(result, dict):
        raise TransformError(
            f"{spec.name}: {spec.transform} returned a {type(result).__name__}. Return a dict with a {noun} for each "
            f"sink: {', '.join(wanted)}"
        )
    given = cast("dict[object, object]", result)
    missing = [name for name in wanted if name not in given]
    unknown = [str(name) for name in given if name not in wanted and name != DEAD_LETTERS]
    if missing or unknown:
        said = [f"lacks {name!r}" for name in missing] + [f"has the unknown sink {name!r}" for name in unknown]
        raise TransformError(
            f"{spec.name}: the result of {spec.transform} {' and '.join(said)}. Its keys must be {', '.join(wanted)}, "
            f"and optionally {DEAD_LETTERS} for rejected records."
        )
    for name, part in given.items():
        if not isinstance(part, kind):
            raise TransformError(
                f"{spec.name}: {spec.transform} returned a {type(part).__name__} for sink {name!r}, not a {noun}"
            )
    return cast("dict[str, T]", given)


def raised(spec: Pipeline, error: Exception, record: str = "") -> RatchetError:
    """What to say of an error that the transform has raised; an error of ratchet's own is its own, such as Refused.

    Of a private pipeline's only the class and the place are told: its text is a person's, and may hold values.
    """
    package, where = package_of(str(spec.transform)), ": ".join(filter(None, (spec.name, record)))
    if spec.private:
        kind = type(error) if isinstance(error, RatchetError) else TransformError
        return kind(f"{where}: {spec.transform} raised {named(error, package)}")
    if isinstance(error, RatchetError):
        return error
    said = f"{spec.transform} raised {type(error).__name__}: {error}"
    return TransformError(f"{where}: {said}{place(frames_of(error), package)}")


def lost_column(spec: Pipeline, sink: str, hidden: str) -> TransformError:
    """The error of a result without a hidden column that it must keep."""
    if sink == DEAD_LETTERS:
        required = "_partition and _offset"
    elif spec.source.deletes and DELETED in sink_of(spec, sink).written:
        required = "_partition, _offset, _n and _deleted"
    else:
        required = "_partition, _offset and _n"
    return TransformError(
        f"{spec.name}: sink {sink!r}: {spec.transform} dropped the hidden column {hidden}. Return {required} with "
        "the rows. Keep them in an Arrow transform, group by them in groupBy, and select * or these "
        "columns in spark.sql."
    )


def repeated_record(sink: str, partition: int, offset: int) -> TransformError:
    """Return the error for a record that has several rows with one number."""
    return TransformError(
        f"sink {sink!r}: the transform repeats the record at partition {partition}, offset {offset}. {REMEDY}"
    )


def missing_column(spec: Pipeline, sink: str, column: Column, returned: Iterable[str]) -> TransformError:
    """The error of a result without a declared column."""
    names = ", ".join(name for name in returned if not name.startswith("_"))
    return TransformError(
        f"{spec.name}: sink {sink!r}: column {column.name!r} is declared, but {_maker(spec)} did not return it. It "
        f"returned {names}"
    )


def other_type(spec: Pipeline, sink: str, column: Column, actual: str) -> TransformError:
    """The error of a column that has another type than declared, and is not widened."""
    return TransformError(
        f"{spec.name}: sink {sink!r}: column {column.name!r} is declared {column.type}, but {_maker(spec)} returned "
        f"{actual}. Cast it in the transform, or declare it {actual}."
    )


def _maker(spec: Pipeline) -> str:
    """What makes a sink's columns, as errors that name the sink say it."""
    return "its statement" if isinstance(spec.transform, Sql) else str(spec.transform)
