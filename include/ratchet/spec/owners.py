"""Finds the format whose options apply to a column."""

from __future__ import annotations

from ratchet.spec.columns import Column
from ratchet.spec.quoting import python_fragment
from ratchet.spec.source import DeclaredFormat, Topic
from ratchet.spec.stored_formats import Declared


def owner_of(topic: Topic, column: Column) -> Declared:
    """Return the innermost format that declares one of the topic's columns."""
    return _declaration_of(topic, column)[1]


def timezone_setting(topic: Topic, column: Column, zone: str) -> str:
    """Return the part of a spec that sets a column's time zone, such as `value=Json(…, timezone="UTC")`."""
    argument, owner = _declaration_of(topic, column)
    if isinstance(owner, str):
        return f'key=Text("{python_fragment(owner)}", timezone="{zone}")'
    return f'{argument}={type(owner).__name__}(…, timezone="{zone}")'


def _declaration_of(topic: Topic, column: Column) -> tuple[str, Declared]:
    argument, declared = ("key", topic.key) if column in topic.key_columns else ("value", topic.value)
    while (data := _event_data(declared)) and column in data.fields:
        argument, declared = "data", data
    return argument, declared


def _event_data(declared: Declared) -> DeclaredFormat | None:
    is_event = isinstance(declared, DeclaredFormat) and declared.kind == "cloudevents"
    return getattr(declared, "data", None) if is_event else None
