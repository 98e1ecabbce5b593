"""Refuses to widen a decimal's scale if that could change how Kafka Connect records are read.

Without a schema, a precise decimal is an unscaled integer. Its scale defaults to the declared one, so a change from
`decimal(12,2)` to `decimal(14,4)` would divide every amount by 100.
"""

from __future__ import annotations

from sqlalchemy import Connection

from ratchet.errors import NotMigrated
from ratchet.formats.connect import KafkaConnect
from ratchet.formats.debezium import Debezium
from ratchet.sinks import catalog
from ratchet.sinks.port import Sink
from ratchet.sinks.schema.widening import number_type, scale_of
from ratchet.sinks.tables import Made
from ratchet.spec.source import Topic


def check(conn: Connection, source: Topic, sink: Sink, made: Made) -> None:
    """Raise NotMigrated if the source declares a sink's new scale without stating the producer's."""
    pairs = ((scale_of(number_type(each.before)), scale_of(number_type(each.after))) for each in made.widened)
    scales = {after for before, after in pairs if before not in (None, after)}
    if not scales or not any(catalog.has_rows(conn, catalog.relation_of(table)) for table in sink.tables):
        return
    for declared in (source.value, source.key):
        if not isinstance(declared, Debezium | KafkaConnect) or declared.registry or declared.decimals != "precise":
            continue
        for column in declared.row_columns:
            if (scale := scale_of(column.type)) in scales and column.name not in declared.scales:
                raise NotMigrated(
                    f"sink {made.sink!r}: cannot change a scale, because records without a schema would be read as if "
                    f"{column.name} had {scale} decimal places in the source. State the source's scale in "
                    f"{type(declared).__name__}(scales={{{column.name!r}: …}}). If that scale has changed, a "
                    "replay of older records without a schema stops and keeps their rows."
                )
