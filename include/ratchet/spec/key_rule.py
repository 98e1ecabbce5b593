"""The sources whose Kafka keys must be declared in full, and the key columns that lose digits."""

from __future__ import annotations

from collections.abc import Sequence

from ratchet.spec.columns import Column
from ratchet.spec.parts import DeclaredSink
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import Topic
from ratchet.spec.types import Time, Timestamp


def needs_whole_key(spec: Pipeline) -> bool:
    """Return whether an undeclared field of the Kafka key could merge different source rows in a sink."""
    return any(b.source.has_primary_key and sink.mirrors_keys_of(b.source) for b in spec.branches for sink in b.sinks)


def truncating_columns(source: Topic) -> list[Column]:
    """Return the key columns that drop digits beyond microseconds."""
    return list(filter(drops_nanoseconds, source.key_columns))


def drops_nanoseconds(column: Column) -> bool:
    return isinstance(column.type, Time) or (isinstance(column.type, Timestamp) and not column.type.strict)


def may_merge_times(source: Topic, sinks: Sequence[DeclaredSink], *, has_transform: bool) -> bool:
    """Return whether truncation could merge two Kafka keys in a sink. A transform may merge or drop keys on purpose."""
    return not has_transform and bool(truncating_columns(source)) and any(s.mirrors_keys_of(source) for s in sinks)
