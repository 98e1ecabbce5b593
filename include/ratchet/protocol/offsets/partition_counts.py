"""The partition count of each topic in a pipeline with routes.

The total count of a source generation cannot distinguish a repartitioned topic from one that joined.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from sqlalchemy import Connection, select, update

from ratchet.errors import Repartitioned
from ratchet.ledger.schema import sources
from ratchet.ledger.topics import number_of
from ratchet.source.offsets import TopicOffsets
from ratchet.spec.pipeline import Pipeline


def in_kafka(offsets: TopicOffsets) -> dict[int, int]:
    """Count the partitions by topic number."""
    return dict(Counter(map(number_of, offsets.stable)))


def recorded(conn: Connection, pipeline: str, source: int) -> dict[int, int]:
    """Return a generation's counts. Until it has run with routes, its total stands for the first topic."""
    total, counts = _read(conn, pipeline, source)
    return counts or {0: total}


def check(conn: Connection, spec: Pipeline, source: int, offsets: TopicOffsets, remedy: str) -> None:
    """Record the current counts, or raise Repartitioned if a topic has grown and its sinks rely on partition order."""
    before, current = recorded(conn, spec.name, source), in_kafka(offsets)
    routes = {route.source.title: route for route in spec.routes}
    for number, count in current.items():
        topic = offsets.topics.names[number]
        sinks = [sink.name for sink in routes[topic].sinks if sink.needs_key] if topic in routes else []
        if sinks and count > before.get(number, count):
            raise Repartitioned(
                f"{spec.name}: topic {topic} has {count} partitions instead of {before[number]}, so keys now map to "
                f"different partitions, and {', '.join(sinks)} has no order column to identify the latest record of a "
                f"moved key; nothing was planned. {remedy}"
            )
    if before | current != before:
        _store(conn, spec.name, source, before | current)


def inherit(
    conn: Connection, pipeline: str, parent: int, source: int, offsets: TopicOffsets, renewed: Collection[int]
) -> None:
    """Copy any counts to a new generation, with the current ones for the `renewed` topics."""
    if counts := _read(conn, pipeline, parent)[1]:
        current = {number: count for number, count in in_kafka(offsets).items() if number in renewed}
        _store(conn, pipeline, source, counts | current)


def _read(conn: Connection, pipeline: str, source: int) -> tuple[int, dict[int, int]]:
    c = sources.c
    query = select(c.partitions, c.topic_partitions).where(c.pipeline == pipeline, c.source == source)
    total, stored = conn.execute(query).one()
    return total, {int(number): count for number, count in stored.items()} if stored else {}


def _store(conn: Connection, pipeline: str, source: int, counts: Mapping[int, int]) -> None:
    statement = update(sources).where(sources.c.pipeline == pipeline, sources.c.source == source)
    conn.execute(statement.values(partitions=sum(counts.values()), topic_partitions=counts))
