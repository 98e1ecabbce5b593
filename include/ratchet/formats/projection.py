"""Reduces a declaration to some columns, to read them from records that the whole declaration rejects."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from ratchet.formats.cloudevents import CloudEvents
from ratchet.formats.debezium import Debezium
from ratchet.formats.raw import Bytes
from ratchet.spec.columns import Column, parse_columns
from ratchet.spec.format_options import DEFAULTS, FormatOptions
from ratchet.spec.owners import owner_of
from ratchet.spec.source import DeclaredFormat, Topic
from ratchet.spec.types import STRING

_READ_BY_NAME = frozenset({"avro", "cloudevents", "debezium", "json", "kafka_connect", "messagepack", "protobuf"})
"""The formats in which omitting a column does not change the others."""


def project(source: Topic, columns: Collection[Column]) -> Topic:
    """Return a declaration that fails on as little as possible besides `columns`, which replace their namesakes."""
    wanted = {column.name: column for column in columns}
    key: DeclaredFormat | str | None = None
    if of_key := [wanted[column.name] for column in source.key_columns if column.name in wanted]:
        key = _with_columns(source.key, wanted) if isinstance(source.key, DeclaredFormat) else str(of_key[0])
    if any(column.name in wanted for column in source.value.written):
        value = _with_columns(source.value, wanted)
    else:
        parts = [str(wanted[column.name]) for column in source.value.fields if column.name in wanted]
        owners = (owner_of(source, column) for column in source.value.fields if column.name in wanted)
        options = next((each for each in owners if isinstance(each, FormatOptions)), None)
        value = Bytes(", ".join(["ratchet_payload binary", *parts]))
        value = value.model_copy(update={name: getattr(options, name) for name in DEFAULTS} if options else {})
    return source.model_copy(update={"value": value, "key": key, "tombstones": "delete"})


def _with_columns(declared: DeclaredFormat, wanted: Mapping[str, Column]) -> DeclaredFormat:
    columns = [wanted.get(each.name, each) for each in parse_columns(declared.columns)] if declared.columns else []
    if declared.kind == "csv":
        columns = [each if each.name in wanted else replace(each, type=STRING, nullable=True) for each in columns]
    elif declared.kind in _READ_BY_NAME:
        columns = [each for each in columns if each.name in wanted] or columns
    changes: dict[str, object] = {"columns": ", ".join(map(str, columns))}
    if isinstance(declared, Debezium):
        changes["envelope"] = ", ".join(str(wanted[each.name]) for each in declared.enveloping if each.name in wanted)
    if isinstance(declared, CloudEvents) and declared.data:
        is_needed = any(column.name in wanted for column in declared.data.fields)
        changes["data"] = _with_columns(declared.data, wanted) if is_needed else None
    return declared.model_copy(update=changes)
