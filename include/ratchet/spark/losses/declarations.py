"""Approximates the declaration of a commit whose formats are not in the ledger."""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from ratchet.formats.cloudevents import CloudEvents
from ratchet.formats.connect import KafkaConnect
from ratchet.formats.debezium import Debezium
from ratchet.formats.fields import Field
from ratchet.ledger.baseline import Commit
from ratchet.spec.columns import Column, FieldPath, parse_columns
from ratchet.spec.source import DeclaredFormat, Topic
from ratchet.spec.stored_formats import Declared
from ratchet.spec.types import is_scalar


def inferred(commit: Commit, current: Topic, sinks: Collection[str]) -> Topic:
    """Approximate a declaration by assuming that the source had the names and members of the sinks' columns."""
    columns = {name: parse_columns(ddl)[0] for sink in sinks for name, ddl in commit.columns.get(sink, {}).items()}
    return current.model_copy(update={part: _inferred(getattr(current, part), columns) for part in ("value", "key")})


def stored_names(commits: Sequence[Commit], sinks: Collection[str]) -> set[str]:
    """Return the names of the columns that the commits stored or aggregated."""
    names = {ddl.partition(" ")[0] for each in commits for sink in sinks for ddl in each.columns.get(sink, {}).values()}
    return names | {re.sub("_(sum|min|max)$", "", name) for name in names}


def without_scales(current: Topic, fields: Sequence[Field]) -> Topic:
    """Return a declaration that rejects a record if one of the fields is an unscaled integer without a schema."""
    invalid = {field.column.name: sys.maxsize for field in fields}
    formats = {
        part: declared.model_copy(update={"scales": declared.scales | invalid})
        for part in ("value", "key")
        if isinstance(declared := getattr(current, part), Debezium | KafkaConnect)
    }
    return current.model_copy(update=formats)


def extended(current: Topic, columns: Sequence[str]) -> Topic:
    """Return a declaration with more columns, which reports every other field as drift."""

    def extend(declared: DeclaredFormat) -> DeclaredFormat:
        if isinstance(declared, CloudEvents) and declared.data:
            return declared.model_copy(update={"data": extend(declared.data)})
        return declared.model_copy(update={"columns": ", ".join([*map(str, _columns(declared)), *columns])})

    return current.model_copy(
        update={"value": extend(current.value) if columns else current.value, "ignored_fields": ()}
    )


def _columns(declared: DeclaredFormat) -> Sequence[Column]:
    return parse_columns(declared.columns) if declared.columns else ()


def _inferred(declared: Declared, earlier: Mapping[str, Column]) -> Declared:
    if not isinstance(declared, DeclaredFormat) or not declared.columns:
        return declared
    current = parse_columns(declared.columns)
    in_use = {column.source for column in current}
    columns: list[Column] = []
    for column in current:
        old = earlier.get(column.name)
        source = column.source
        if old and isinstance(source, FieldPath) and old.source not in in_use:
            column = Column(column.name, column.type, origin=old.source)
        if old and not is_scalar(column.type) and type(old.type) is type(column.type):
            column = replace(column, type=old.type)
        columns.append(replace(column, nullable=old is None or old.nullable))
    return declared.model_copy(update={"columns": ", ".join(map(str, columns))})
