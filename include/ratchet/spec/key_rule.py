"""The sources whose Kafka keys must be declared in full, and the names of their key fields."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import sha256

from ratchet.spec.columns import Column, FieldPath
from ratchet.spec.parts import DeclaredSink
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import Topic
from ratchet.spec.types import Time, Timestamp

DIGEST_PREFIX = "sha256:"


def checked_sources(spec: Pipeline) -> list[Topic]:
    """Return the sources in which an undeclared key field could merge different rows in a sink."""
    return [
        branch.source
        for branch in spec.branches
        if branch.source.has_primary_key and any(sink.mirrors_keys_of(branch.source) for sink in branch.sinks)
    ]


def truncating_columns(source: Topic) -> list[Column]:
    """Return the key columns that drop digits beyond microseconds."""
    return list(filter(drops_nanoseconds, source.key_columns))


def drops_nanoseconds(column: Column) -> bool:
    return isinstance(column.type, Time) or (isinstance(column.type, Timestamp) and not column.type.strict)


def may_merge_times(source: Topic, sinks: Sequence[DeclaredSink], *, has_transform: bool) -> bool:
    """Return whether truncation could merge two Kafka keys in a sink. A transform may merge or drop keys on purpose."""
    return not has_transform and bool(truncating_columns(source)) and any(s.mirrors_keys_of(source) for s in sinks)


def declared_fields(*sources: Topic) -> set[str]:
    paths = (path for each in sources for column in each.key_columns for path in column.sources)
    return {".".join(path.names) for path in paths if isinstance(path, FieldPath)}


def exempt_in(source: Topic, by_topic: Mapping[str, Sequence[str]]) -> set[str]:
    return {name for topic, names in by_topic.items() if source.wants(topic) for name in names}


def digest(field: str) -> str:
    """Return the stored form of a field name that is private or not printable."""
    return DIGEST_PREFIX + sha256(field.encode(errors="surrogatepass")).hexdigest()
