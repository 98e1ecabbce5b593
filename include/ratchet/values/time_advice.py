"""Compares stored findings about misread timestamps with the current spec, which may have been corrected since."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from ratchet.spec.format_options import FormatOptions
from ratchet.spec.owners import owner_of, timezone_setting
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import Topic
from ratchet.spec.types import Array, Map, Struct, Timestamp, Type
from ratchet.values.drift import Drift, SuspectTime


def with_time_advice(spec: Pipeline, reports: Iterable[Drift]) -> tuple[Drift, ...]:
    """Return the reports that still have findings, with the remaining step for each suspect time."""
    routed = {route.source.title: route.source for route in spec.routes}
    advised: list[Drift] = []
    for report in reports:
        if report.suspect_times and (topic := routed.get(report.topic) if routed else spec.source):
            report = replace(report, suspect_times=tuple(_advised(topic, report.suspect_times)))
        advised.append(report)
    return tuple(report for report in advised if report.has_findings)


def _advised(topic: Topic, suspects: Iterable[SuspectTime]) -> Iterator[SuspectTime]:
    columns = {column.name: column for column in topic.columns}
    for suspect in suspects:
        name, *members = suspect.column.split(".")
        if (column := columns.get(name)) is None:
            yield suspect
        elif suspect.timezone is None:
            yield replace(suspect, is_corrected=_unit_of(column.type, members) == suspect.unit)
        elif not (isinstance(owner := owner_of(topic, column), FormatOptions) and owner.names_timezone):
            yield replace(suspect, setting=timezone_setting(topic, column, suspect.timezone))
        # An explicit UTC confirms the loaded values.
        elif owner.timezone != "UTC":
            yield replace(suspect, is_corrected=True)


def _unit_of(kind: Type | None, members: Sequence[str]) -> str | None:
    match kind:
        case Array(element) | Map(element):
            return _unit_of(element, members)
        case Struct() if members:
            return _unit_of(next((each.type for each in kind.members if each.name == members[0]), None), members[1:])
        case _:
            return kind.unit if isinstance(kind, Timestamp) else None
