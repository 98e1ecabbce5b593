"""Warnings about specs that are valid but can give wrong results."""

from __future__ import annotations

from collections.abc import Iterator

from ratchet.formats.debezium import Debezium
from ratchet.sinks.upsert import Upsert
from ratchet.spec.pipeline import Pipeline


def warnings_of(spec: Pipeline) -> Iterator[str]:
    """Yield one message for each Upsert that is ordered by a change event's metadata."""
    value = spec.source.value
    envelope = value.enveloping if isinstance(value, Debezium) else ()
    metadata = {c.name: c.source for c in envelope if not str(c.source).startswith(("before.", "after."))}
    for sink in spec.sinks:
        if isinstance(sink, Upsert) and sink.order in metadata:
            yield (
                f"{spec.name}: sink {sink.name!r} is ordered by {metadata[sink.order]}, which can rank snapshot rows "
                "and changes in the wrong order and so lose an update. Use an Upsert without order on the Kafka key; "
                "see docs/guides/debezium.md."
            )
