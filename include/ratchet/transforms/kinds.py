"""The kinds of transforms, told apart by how a function's parameter is annotated, or by statements."""

from __future__ import annotations

import inspect
from enum import StrEnum
from typing import get_type_hints

from ratchet.errors import SpecError
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.reference import needs_spark
from ratchet.spec.sql import Sql


class Kind(StrEnum):
    """What a transform works on, and so in which lane a slice goes through Spark."""

    NONE = "columns by name"
    """No function: every sink takes the columns of its names. Worker lane."""
    TABLES = "pyarrow.Table"
    """A function over Arrow tables, called batch by batch in Spark's workers. Worker lane."""
    FRAMES = "pyspark.sql.DataFrame"
    """A function over DataFrames, called once on the driver. DataFrame lane."""
    SQL = "Spark SQL"
    """A statement for each sink. DataFrame lane."""

    @property
    def only_spark(self) -> str | None:
        """Why its slices take the DataFrame lane, which only Spark can do, in a line; None where they do not."""
        return {Kind.FRAMES: "its transform uses DataFrames", Kind.SQL: "its transform uses SQL"}.get(self)


_NAMES = {
    "pyarrow.Table": Kind.TABLES,
    "pa.Table": Kind.TABLES,
    "Table": Kind.TABLES,
    "pyspark.sql.DataFrame": Kind.FRAMES,
    "DataFrame": Kind.FRAMES,
}
"""How people write the annotations, where they are only known as text."""


def kind_of(spec: Pipeline) -> Kind:
    """The kind of a pipeline's transform; SpecError if it cannot be imported or its annotation names neither kind.

    A parameter without an annotation is a DataFrame.
    """
    if spec.routes:
        for branch in spec.branches:
            if reason := kind_of(branch).only_spark:
                raise SpecError(
                    f"Route.transform: topic {branch.source.title!r} cannot have a route because {reason}. Use a "
                    f"function whose parameter is annotated as {Kind.TABLES}, or a pipeline with source=."
                )
        return Kind.TABLES if spec.transform_modules else Kind.NONE
    if isinstance(spec.transform, Sql):
        kind = Kind.SQL
    else:
        function = spec.load_transform()
        kind = Kind.NONE if spec.transform is None else kind_of_function(function, str(spec.transform))
    for sink in spec.sinks if kind.only_spark else ():
        if sink.is_direct and sink.destinations[0].is_log:
            raise SpecError(
                f"Pipeline.transform: sink {sink.name!r} needs its rows in source order, but {kind.only_spark}, which "
                f"can shuffle them. Use to= in place of into=, or a transform that takes a {Kind.TABLES}."
            )
    return kind


def spark_reason(spec: Pipeline) -> str | None:
    """Return why the transform cannot run without Spark, or None if it can. This needs no session."""
    try:
        return kind_of(spec).only_spark
    except SpecError as error:
        if needs_spark(error):
            return "its transform's module uses Spark when it is imported"
        raise


def kind_of_function(function: object, named: str) -> Kind:
    """The kind of one function, which a spec names so."""
    if not callable(function):
        raise SpecError(f"Pipeline.transform: {named!r} cannot be called. Name a function.")
    parameters = list(inspect.signature(function).parameters.values())
    if len([p for p in parameters if p.default is p.empty and p.kind is not p.VAR_KEYWORD]) != 1:
        raise SpecError(
            f"Pipeline.transform: {named} takes {len(parameters)} parameters. It must have exactly one required "
            "parameter, the records."
        )
    first = parameters[0]
    if first.annotation is first.empty:
        return Kind.FRAMES
    try:
        # What has some of its arguments already, or is an object that can be called, has its annotations within.
        annotated = get_type_hints(getattr(function, "func", function)).get(first.name, first.annotation)
    except (NameError, AttributeError, TypeError):
        # Imported for type checkers alone.
        annotated = first.annotation
    said = f"{annotated.__module__}.{annotated.__qualname__}" if isinstance(annotated, type) else str(annotated)
    kind = _NAMES.get(said) or (
        _NAMES.get(said.rpartition(".")[2]) if said.startswith(("pyarrow", "pyspark")) else None
    )
    if kind is None:
        raise SpecError(
            f"Pipeline.transform: {named} annotates its parameter {first.name!r} as {said}. Annotate it as "
            f"{Kind.TABLES} for Arrow tables, or as {Kind.FRAMES} for DataFrames."
        )
    return kind
