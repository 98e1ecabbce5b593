"""Optional access to Kafka, for commands that also work with the ledger alone."""

from __future__ import annotations

from threading import Thread
from typing import TYPE_CHECKING

from ratchet.commands.context import kafka_properties
from ratchet.errors import RatchetError

if TYPE_CHECKING:
    from ratchet.ledger.rows import Line
    from ratchet.source.offsets import TopicOffsets
    from ratchet.spec.pipeline import Pipeline

_PATIENCE_SECONDS = 3


def retained_offsets(spec: Pipeline, line: Line) -> TopicOffsets | None:
    """Return the offsets that Kafka has, or None if it is not configured or does not answer."""
    from ratchet.source.kafka import Kafka
    from ratchet.source.offsets import KnownLogs

    try:
        with Kafka(kafka_properties()) as brokers:
            return brokers.offsets(spec.source, None, KnownLogs(line.topics, may_lack=True))
    except RatchetError:
        return None


def prompt_offsets(spec: Pipeline, line: Line) -> TopicOffsets | None:
    """Like `retained_offsets`, but gives up early, so that an outage does not delay a routine report."""
    answers: list[TopicOffsets | None] = []
    request = Thread(target=lambda: answers.append(retained_offsets(spec, line)), daemon=True)
    request.start()
    request.join(_PATIENCE_SECONDS)
    return answers[0] if answers else None
