"""Refuses a record whose time loses nanoseconds in a sink's key, where different keys could merge."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pyarrow as pa

from ratchet.errors import TransformError
from ratchet.formats.envelope import Envelope
from ratchet.formats.projection import project
from ratchet.ledger.topics import Topics
from ratchet.sinks.port import Sink
from ratchet.spec.columns import Column
from ratchet.spec.source import Topic
from ratchet.spec.types import Time, Timestamp


def check(
    topic: Topic, topics: Topics, sinks: Sequence[Sink], envelope: Callable[[Topic], Envelope], records: pa.RecordBatch
) -> None:
    """Examine a batch in which some time was truncated. `envelope` decodes with a declaration."""
    for sink, column in ((s, c) for s in sinks if s.has_positions for c in _key_sources(topic, s)):
        decoder = envelope(project(topic, [column]))
        if not decoder.open(records).cut:
            continue
        while half := records.num_rows // 2:
            records = records.slice(0, half) if decoder.open(records.slice(0, half)).cut else records.slice(half)
        raise TransformError(
            f"record {topics.said(records['_partition'][0].as_py())} offset {records['_offset'][0].as_py()}: column "
            f"{column.name} has nanoseconds that its type drops, so different keys could merge in sink {sink.name!r}. "
            f"Declare `{column.name} bigint` in the format and the sink, or string if the times are text; give the "
            "sink a new name; migrate; and fill it with a replay."
        )


def _key_sources(topic: Topic, sink: Sink) -> list[Column]:
    """Return the truncating columns of a sink's key. A time that a transform names may come from the Kafka key."""
    times = {column.name for column in sink.key_columns if isinstance(column.type, Time | Timestamp)}
    is_renamed = not times <= {column.name for column in topic.columns}
    columns = (each for each in topic.columns if each.name in times or (is_renamed and each in topic.key_columns))
    return [c for c in columns if isinstance(c.type, Time) or (isinstance(c.type, Timestamp) and not c.type.strict)]
