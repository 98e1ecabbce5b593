"""Warnings about specs that are valid but can give wrong results or perform badly."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

from ratchet.destinations.kafka.config import KafkaTopicConfig
from ratchet.formats.debezium import Debezium
from ratchet.sinks.accumulate import Accumulate
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.upsert import Upsert
from ratchet.spec.pipeline import Pipeline

FEW_RECORDS = 1_000
SHORT_INTERVAL = timedelta(seconds=30)


def changelog_warnings(spec: Pipeline, project: Iterable[Pipeline]) -> Iterator[str]:
    """Yield a message for each sink that sums or counts the records of a keyed sink's topic.

    Topics are matched by name, because different connections can lead to the same cluster.
    """
    changelogs = [
        (other, sink, destination.name)
        for other in project
        for sink in other.sinks
        if isinstance(sink, Keyed)
        for destination in sink.destinations
        if isinstance(destination, KafkaTopicConfig) and spec.source.wants(destination.name)
    ]
    for total in _record_totals(spec):
        for other, sink, topic in changelogs:
            cause = "is updated" if sink.updates_keys else "a replay or release corrects"
            yield (
                f"{spec.name}: sink {total.name!r} adds up topic {topic!r}, the changelog of sink {sink.name!r} in "
                f"pipeline {other.name}, so every row that {cause} is counted again. Load the topic into an Upsert, "
                "and total that with Accumulate(of=…)."
            )


def _record_totals(spec: Pipeline) -> list[Accumulate]:
    return [sink for sink in spec.sinks if isinstance(sink, Accumulate) and (sink.sum or sink.count) and not sink.of]


def _duplicate_warnings(spec: Pipeline) -> Iterator[str]:
    """Warn of totals beside a First, or beside an Upsert that has all of their columns and a finer key."""
    for total in _record_totals(spec):
        for sink in spec.sinks:
            is_covered = {column.name for column in total.needed} <= {column.name for column in sink.needed}
            is_finer = isinstance(sink, Upsert) and not set(sink.key_names) <= set(total.key_names)
            if sink.deduplicates_by or (total.sum and is_covered and is_finer):
                rows = "duplicates that {!r} drops" if sink.deduplicates_by else "versions that {!r} replaces"
                yield (
                    f"{spec.name}: sink {total.name!r} adds up every record, including the {rows.format(sink.name)}. "
                    f'To count each row once, set of="{sink.name}", under a new name if the sink already has rows.'
                )


def _period_warnings(spec: Pipeline) -> Iterator[str]:
    now = datetime.now(ZoneInfo(spec.timezone))
    offsets = [now.replace(month=month, day=1).utcoffset() for month in (1, 7)]
    if spec.close and any(offset % spec.close.every for offset in offsets if offset):
        yield (
            f"{spec.name}: periods are aligned with midnight UTC, not with midnight in {spec.timezone}. "
            "To close local days, choose a shorter period that divides the zone's offset from UTC."
        )


def warnings_of(spec: Pipeline) -> Iterator[str]:
    """Warn of counted duplicates, misaligned periods, Upserts ordered by change metadata, and tiny files."""
    yield from _duplicate_warnings(spec)
    yield from _period_warnings(spec)
    value = spec.source.value
    envelope = value.enveloping if isinstance(value, Debezium) else ()
    metadata = {c.name: c.source for c in envelope if not str(c.source).startswith(("before.", "after."))}
    for sink in spec.sinks:
        writes_files = sink.is_direct and sink.destinations[0].user_class is None and not sink.destinations[0].is_log
        if (
            writes_files
            and spec.runs
            and spec.runs.min_records < FEW_RECORDS
            and spec.runs.min_interval < SHORT_INTERVAL
        ):
            yield (
                f"{spec.name}: sink {sink.name!r} writes at least one file per transaction, and min_records is only "
                f"{spec.runs.min_records:,}. Set Arrivals(min_interval=…), or compact the table regularly."
            )
        if isinstance(sink, Upsert) and sink.order in metadata:
            yield (
                f"{spec.name}: sink {sink.name!r} is ordered by {metadata[sink.order]}, which can rank snapshot rows "
                "and changes in the wrong order and so lose an update. Use an Upsert without order on the Kafka key; "
                "see docs/guides/debezium.md."
            )
