"""Rebuilds the declaration with which an earlier commit decoded a topic."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace

from ratchet.formats.connect import KafkaConnect
from ratchet.formats.debezium import Debezium
from ratchet.ledger.baseline import Commit, route_of
from ratchet.spec.columns import Column, FieldPath, parse_columns
from ratchet.spec.source import DeclaredFormat, Topic
from ratchet.spec.stored_formats import Declared, from_json
from ratchet.spec.types import Decimal


def recorded(commit: Commit, current: Topic, connections: Collection[str]) -> Topic | None:
    """Return the declaration in the ledger, or None if it is not there or its decoder is no longer available."""
    if route := route_of(commit.routes or {}, current.title):
        with suppress(LookupError):
            formats = {part: from_json(route[part], getattr(current, part)) for part in ("value", "key")}
            topic = current.model_copy(update=formats)
            return topic if set(topic.connections) <= set(connections) else None
    return None


def inferred(commit: Commit, current: Topic, sinks: Collection[str]) -> Topic:
    """Approximate a declaration by assuming that the source had the names and scales of the sinks' columns."""
    columns = {name: parse_columns(ddl)[0] for sink in sinks for name, ddl in commit.columns.get(sink, {}).items()}
    return current.model_copy(update={part: _inferred(getattr(current, part), columns) for part in ("value", "key")})


def renames(commit: Commit, sinks: Collection[str]) -> dict[str, str]:
    """Map the name of each sink column that was renamed after the commit to its current name."""
    names = ((ddl.partition(" ")[0], name) for sink in sinks for name, ddl in commit.columns.get(sink, {}).items())
    return {old: new for old, new in names if old != new}


def _inferred(declared: Declared, earlier: Mapping[str, Column]) -> Declared:
    if not isinstance(declared, DeclaredFormat) or not declared.columns:
        return declared
    current = parse_columns(declared.columns)
    in_use = {column.source for column in current}
    columns: list[Column] = []
    scales: dict[str, int] = {}
    for column in current:
        old = earlier.get(column.name)
        source = column.source
        if old and isinstance(source, FieldPath) and old.source not in in_use:
            column = Column(column.name, column.type, origin=old.source)
        if old and isinstance(old.type, Decimal) and isinstance(column.type, Decimal):
            scales |= {column.name: old.type.scale} if old.type.scale < column.type.scale else {}
        columns.append(replace(column, nullable=old is None or old.nullable))
    changes: dict[str, object] = {"columns": ", ".join(map(str, columns))}
    if isinstance(declared, Debezium | KafkaConnect):
        changes["scales"] = declared.scales | scales
    return declared.model_copy(update=changes)
