"""Warnings about specs that are valid but can give wrong results or perform badly."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import timedelta

from ratchet.destinations.kafka.config import KafkaTopicConfig
from ratchet.formats.debezium import Debezium
from ratchet.operate.project.date_zones import date_zone, zones_differ
from ratchet.sinks.accumulate import Accumulate
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.upsert import Upsert
from ratchet.spec.columns import RecordPart
from ratchet.spec.parts import DeclaredSink
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.sql import Sql
from ratchet.spec.statement import Statement, statement_of
from ratchet.spec.tokens import Token, tokens_of
from ratchet.spec.types import Date, Timestamp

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
    return [sink for sink in spec.sinks if isinstance(sink, Accumulate) and sink.adds_up_records]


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
                    f"To count each row once, {_steps_to_total_rows(spec, total, sink)}, under a new name if the sink "
                    "was already migrated."
                )


def _steps_to_total_rows(spec: Pipeline, total: Accumulate, parent: DeclaredSink) -> str:
    """List all the changes that make the spec valid with `of`."""
    steps = [f'set of="{parent.name}"']
    if spec.transform is not None:
        steps.append(f"remove {total.name!r} from the transform")
    if total.min or total.max:
        steps.append("move min and max to another Accumulate")
    available = {(c.name, c.type, nullable) for c in parent.needed for nullable in (c.nullable, True)}
    columns = dict.fromkeys((*total.columns_of("key"), *total.columns_of("sum")))
    if missing := [str(c) for c in columns if (c.name, c.type, c.nullable) not in available]:
        steps.append(f"declare `{', '.join(missing)}` in {parent.name!r}")
    return " and ".join(steps)


def _period_warnings(spec: Pipeline) -> Iterator[str]:
    if not spec.close:
        return
    calendar = spec.close.calendar(spec.timezone)
    if spec.close.timezone is None and calendar.timezone != spec.timezone and zones_differ(spec.timezone, "UTC"):
        yield (
            f"{spec.name}: periods are aligned with midnight UTC, not with midnight in {spec.timezone}. In Periods, "
            f'set every="day" to close local days, timezone="{spec.timezone}" to keep their length, or '
            'timezone="UTC" to keep them as they are. Closed periods stay closed.'
        )
    is_date = any(each.name == spec.close.column and isinstance(each.type, Date) for each in spec.source.columns)
    if calendar.every.isdigit() or is_date:
        return
    for sink in (sink for sink in spec.sinks if isinstance(sink, Accumulate)):
        statement = _statement(spec, sink.of or sink.name)
        expressions = [_expression(statement, key.name.lower()) for key in sink.key_columns]
        times = [each for each in expressions if spec.close.column.lower() in _names(each)]
        zones = list(map(date_zone, times))
        if zones and all(zone and zones_differ(zone, calendar.timezone) for zone in zones):
            yield _describe_zones(spec.name, sink.name, spec.close.column, calendar.timezone, times[0])


def _describe_zones(pipeline: str, sink: str, column: str, timezone: str, expression: list[Token]) -> str:
    zone = date_zone(expression) or ""
    is_reversed = "to_utc_timestamp" in _names(expression)
    dates = "dates from to_utc_timestamp" if is_reversed else f"dates in {zone}"
    alternative = "" if is_reversed or zone.startswith(("+", "-")) else f', or set timezone="{zone}" in Periods'
    return (
        f"{pipeline}: sink {sink!r} is grouped by {dates}, but periods close in {timezone}, so its totals can change "
        f"after their period has closed. Take the date of from_utc_timestamp({column}, '{timezone}') and replay the "
        f"loaded transactions{alternative}."
    )


def _grouping_warnings(spec: Pipeline) -> Iterator[str]:
    """Warn of totals whose key has a time, but not the one by which periods close."""
    if not spec.close:
        return
    columns = {column.name.lower(): column for column in spec.source.columns}
    origins = {"_timestamp": "_timestamp"} | {name: str(column.source) for name, column in columns.items()}
    times = {"_timestamp", *(name for name, column in columns.items() if isinstance(column.type, Timestamp | Date))}
    for sink in (sink for sink in spec.sinks if isinstance(sink, Accumulate)):
        statement = _statement(spec, sink.of or sink.name)
        inputs = {
            name
            for key in sink.key_columns
            for name in _inputs(statement, key.name.lower())
            if name in (origins if isinstance(key.type, Timestamp | Date) else times)
        }
        if inputs and origins[spec.close.column.lower()] not in {origins[name] for name in inputs}:
            yield (
                f"{spec.name}: sink {sink.name!r} is grouped by {', '.join(sorted(inputs))}, but periods close by "
                f"{spec.close.column}, so its totals can change after their period has closed. Group by "
                f"{spec.close.column} as well, or close periods by the sink's time."
            )


def _filter_warnings(spec: Pipeline) -> Iterator[str]:
    """Warn of SQL filters on columns for which a deletion may have no value."""
    if not spec.source.deletes:
        return
    fields = {column.name for column in spec.source.columns if not isinstance(column.source, RecordPart)}
    fields -= {*(column.name for column in spec.source.key_columns), *_change_metadata(spec)}
    for sink in spec.sinks:
        statement = _statement(spec, sink.name)
        if not (isinstance(sink, Upsert) and statement and statement.condition):
            continue
        keys = {name for key in sink.key_names for name in _inputs(statement, key.lower())}
        names = _names(tokens_of(statement.condition))
        filtered = sorted(field for field in fields if field.lower() in names - keys)
        if filtered and "_deleted" not in names:
            yield (
                f"{spec.name}: statement {sink.name!r} filters on {', '.join(filtered)}, for which a deletion may have "
                "no value, so deleted rows can stay in the sink. Write `where _deleted or (…)` to apply deletions, "
                "or `where not _deleted and (…)` to ignore them."
            )


def _statement(spec: Pipeline, sink: str) -> Statement | None:
    text = spec.transform.statements.get(sink) if isinstance(spec.transform, Sql) else None
    return statement_of(text) if text else None


def _inputs(statement: Statement | None, column: str) -> set[str]:
    """Return the names in the expression of an output column. Without one, the column passes through by name."""
    return _names(expression) if (expression := _expression(statement, column)) else {column}


def _expression(statement: Statement | None, column: str) -> list[Token]:
    for *expression, alias in map(tokens_of, statement.items if statement else ()):
        if _names([alias]) == {column} and expression and expression[-1].text != ".":
            return expression
    return []


def _names(tokens: Iterable[Token]) -> set[str]:
    return {token.name.lower() for token in tokens if token.name}


def _change_metadata(spec: Pipeline) -> dict[str, str]:
    """Return the source of each column that comes from Debezium's envelope instead of the row."""
    value = spec.source.value
    envelope = value.enveloping if isinstance(value, Debezium) else ()
    return {c.name: str(c.source) for c in envelope if not str(c.source).startswith(("before.", "after."))}


def warnings_of(spec: Pipeline) -> Iterator[str]:
    """Yield the warnings that depend only on one spec."""
    yield from _duplicate_warnings(spec)
    yield from _period_warnings(spec)
    yield from _grouping_warnings(spec)
    yield from _filter_warnings(spec)
    metadata = _change_metadata(spec)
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
