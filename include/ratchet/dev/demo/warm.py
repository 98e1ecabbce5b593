"""Warms up Spark for a pipeline by processing a few existing records without staging anything."""

from __future__ import annotations

from datetime import UTC, datetime

from ratchet.ledger.work import SliceToken, SliceWork
from ratchet.source.kafka import Kafka
from ratchet.spark.engine import session_for
from ratchet.spark.servers import Servers
from ratchet.spark.slice import recompute
from ratchet.spec.pipeline import Pipeline

OFFSETS = 500
"""The offsets to read per partition. A few are enough, because the first one bears the startup cost."""


def warm(spec: Pipeline, spark: str, kafka: dict[str, str]) -> None:
    """Decode and transform the topic's first records on the server at `spark`, and keep the session for reuse.

    This loads Java classes, generates query code and imports the Python workers' modules before the first slice needs
    them. An empty topic warms nothing. Raises the same errors as `recompute`.
    """
    with Kafka(kafka) as client:
        offsets = client.offsets(spec.source)
    ranges = tuple(
        offsets.range(partition, begin, min(offsets.stable[partition], begin + OFFSETS))
        for partition, begin in sorted(offsets.beginning.items())
        if offsets.stable[partition] > begin
    )
    if ranges:
        # No transaction has this token: nothing is staged, and it only names the work in errors.
        work = SliceWork(SliceToken(spec.name, 0, 0, 0, 0), ranges, {}, datetime.now(UTC), offsets.topics, 1, {})
        with session_for(spec, spark) as session:
            recompute(session, spec, [work], Servers(kafka))
