"""Optional access to Kafka, for commands that also work with the ledger alone."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ratchet.commands.context import kafka_properties
from ratchet.errors import RatchetError

if TYPE_CHECKING:
    from ratchet.ledger.rows import Line
    from ratchet.source.offsets import TopicOffsets
    from ratchet.spec.pipeline import Pipeline


def retained_offsets(spec: Pipeline, line: Line) -> TopicOffsets | None:
    """Return the offsets that Kafka has, or None if it is not configured or does not answer."""
    from ratchet.source.kafka import Kafka
    from ratchet.source.offsets import KnownLogs

    try:
        with Kafka(kafka_properties()) as brokers:
            return brokers.offsets(spec.source, None, KnownLogs(line.topics, may_lack=True))
    except RatchetError:
        return None
