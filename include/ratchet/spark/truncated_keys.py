"""Warns of sink keys that lose nanoseconds where `protocol.key_collisions` cannot tell them apart."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

import pyarrow as pa

from ratchet.formats.envelope import Envelope
from ratchet.formats.projection import project
from ratchet.sinks.port import Sink
from ratchet.spec.columns import Column
from ratchet.spec.key_rule import drops_nanoseconds, may_merge_times, truncating_columns
from ratchet.spec.source import Topic
from ratchet.spec.types import Time, Timestamp


class TruncatedKeys:
    """Examines the batches of one task in which some time was truncated. `envelope` decodes with a declaration."""

    def __init__(
        self, topic: Topic, sinks: Sequence[Sink], envelope: Callable[[Topic], Envelope], *, has_transform: bool
    ):
        self._topic, self._envelope = topic, envelope
        self._unreported: dict[Column, list[str]] = {}
        for sink in sinks:
            if sink.has_positions and not may_merge_times(topic, [sink], has_transform=has_transform):
                for column in _key_sources(topic, sink):
                    self._unreported.setdefault(column, []).append(repr(sink.name))

    def warnings(self, records: pa.RecordBatch) -> Iterator[str]:
        for column in tuple(self._unreported):
            if self._envelope(project(self._topic, [column])).open(records).cut:
                yield (
                    f"Column {column.name} of topic {self._topic.title} has nanoseconds that its type drops, so "
                    f"different keys can merge in {', '.join(self._unreported.pop(column))}. Change the type to "
                    "bigint in the format and the sink, or to string if the times are text; give the sink a new name; "
                    "and fill it with a replay."
                )


def _key_sources(topic: Topic, sink: Sink) -> list[Column]:
    """Return the truncating columns of a sink's key. A time that a transform names may come from the Kafka key."""
    times = {column.name for column in sink.key_columns if isinstance(column.type, Time | Timestamp)}
    is_renamed = not times <= {column.name for column in topic.columns}
    same_name = [column for column in topic.columns if column.name in times and drops_nanoseconds(column)]
    return list(dict.fromkeys([*same_name, *(truncating_columns(topic) if is_renamed else ())]))
