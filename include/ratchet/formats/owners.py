"""Finds the format whose options apply to a column."""

from __future__ import annotations

from ratchet.formats.cloudevents import CloudEvents
from ratchet.spec.columns import Column
from ratchet.spec.source import Topic
from ratchet.spec.stored_formats import Declared


def owner_of(topic: Topic, column: Column) -> Declared:
    """Return the innermost format that declares one of the topic's columns."""
    declared = topic.key if column in topic.key_columns else topic.value
    while isinstance(declared, CloudEvents) and declared.data and column in declared.data.fields:
        declared = declared.data
    return declared
