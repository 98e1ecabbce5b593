"""Where and how a topic's columns are read from a record, whatever the columns are called."""

from __future__ import annotations

from typing import Any

from ratchet.spec.columns import Column, FieldPath
from ratchet.spec.source import WHOLE, DeclaredFormat, Location, Topic
from ratchet.spec.stored_formats import Declared


def locations_of(topic: Topic, column: Column) -> tuple[Location, ...]:
    """Return the locations that a column reads, in order of precedence."""
    part, declared = ("key", topic.key) if column in topic.key_columns else ("value", topic.value)
    if not isinstance(declared, DeclaredFormat):
        return ((part, *WHOLE),)
    return tuple(
        (part, *declared.locate_field(column, source)) if isinstance(source, FieldPath) else (str(source),)
        for source in column.sources
    )


def options_of(declared: Declared) -> dict[str, Any]:
    """Return a format's kind and the options that differ from their defaults, without its columns."""
    if not isinstance(declared, DeclaredFormat):
        return {}
    nested = {name: options_of(value) for name, value in declared if isinstance(value, DeclaredFormat)}
    options = declared.model_dump(mode="json", exclude={"columns", *nested}, exclude_defaults=True)
    return {**options, **nested, "kind": declared.kind}
