"""The sources whose Kafka keys must be declared in full."""

from __future__ import annotations

from ratchet.spec.pipeline import Pipeline


def needs_whole_key(spec: Pipeline) -> bool:
    """Return whether an undeclared field of the Kafka key could merge different source rows in a sink."""
    return any(b.source.has_primary_key and sink.mirrors_keys_of(b.source) for b in spec.branches for sink in b.sinks)
