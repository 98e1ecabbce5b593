"""Finds the losses in dead letters that a release or replay now loads.

The earlier declaration may reject these records, so each of its columns is read on its own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

import pyarrow as pa

from ratchet.formats.envelope import Envelope, Opened
from ratchet.formats.mapping import FormatMapping, Link
from ratchet.formats.projection import project
from ratchet.spark.losses.changes import Changes
from ratchet.spark.losses.dead_letters import DeadLetters
from ratchet.spark.losses.positions import Position, positions_of, rows_at
from ratchet.spark.losses.report import Cause, Loss
from ratchet.spec.columns import Column, FieldPath
from ratchet.spec.source import Topic
from ratchet.spec.types import Decimal, is_scalar

_ENCODING_OPTIONS = frozenset(
    {"unwrap", "unwrap_limit", "rows", "quoted_numbers", "decimals", "times", "infinity"}
    | {"time_patterns", "empty_as_null", "nan_as_null", "replace_surrogates"}
)
"""The options whose correction makes a dead letter readable without moving its fields."""


class RecoveredRecords:
    """Compares one topic's former dead letters with one earlier declaration.

    Args:
        envelope: Returns a decoder that ignores the sinks' rules for keys.
    """

    def __init__(self, changes: Changes, dead_letters: DeadLetters, envelope: Callable[[Topic], Envelope]):
        self._changes, self._dead_letters, self._new_envelope = changes, dead_letters, envelope
        self._envelopes: dict[Column, Envelope] = {}

    def compare(self, records: pa.RecordBatch, opened: Opened) -> tuple[dict[Position, Cause], list[Loss]]:
        """Return the cause of each record's loss, and the signs that a loss is intended."""
        causes, signs, links = dict[Position, Cause](), list[Loss](), self._changes.at_risk(opened)
        if not links or not len(after := self._dead_letters.select(opened.rows)):
            return causes, signs
        records = rows_at(records, set(positions_of(after)))
        for link in links:
            for column in dict.fromkeys(_readings(link)):
                before = self._envelope(column).open(records).rows
                causes = self._changes.causes([link], before, after) | causes
                signs += self._changes.signs_of_intent([link], before, after)
        return causes, signs

    def _envelope(self, column: Column) -> Envelope:
        if column not in self._envelopes:
            earlier = _with_current_encoding(self._changes.mapping)
            self._envelopes[column] = self._new_envelope(project(earlier, [column]))
        return self._envelopes[column]


def _readings(link: Link) -> Iterator[Column]:
    """Yield the earlier column with its own type and the current one, because its type may have been the error."""
    old, new = replace(link.old.column, nullable=True), link.new.column
    yield replace(old, type=Decimal(38, old.type.scale)) if isinstance(old.type, Decimal) else old
    has_same_shape = link.old.members == link.new.members and is_scalar(old.type) == is_scalar(new.type)
    if has_same_shape and isinstance(old.source, FieldPath):
        yield replace(old, type=new.type)


def _with_current_encoding(mapping: FormatMapping) -> Topic:
    old, new = mapping.earlier.value, mapping.current.value
    options = {name: value for name, value in new if name in _ENCODING_OPTIONS and old.kind == new.kind}
    return mapping.earlier.model_copy(update={"value": old.model_copy(update=options)})
