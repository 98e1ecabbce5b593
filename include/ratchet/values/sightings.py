"""What change events show about their source table, and where in the topic they show it.

Only the first and the last occurrence of a sign in each partition are kept. Sightings can therefore be merged in any
order and any number of times, across batches, tasks, transactions and replays.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from enum import StrEnum
from hashlib import sha256
from typing import Any, NamedTuple


class Kind(StrEnum):
    """A kind of sign. The docstrings describe its detail."""

    TABLE = "table"
    """A digest of the source table's name. Every event has this sign."""
    SCHEMA = "schema"
    """The fields of the row, from `encode_fields`."""
    SNAPSHOT = "snapshot"
    """A digest of the log position that all rows of an initial or blocking snapshot share."""
    SNAPSHOT_START = "snapshot_start"
    """The same digest, on the first row of the snapshot's first table."""
    SNAPSHOT_END = "snapshot_end"
    """The same digest, on the table's last row."""
    UNBOUNDED_SNAPSHOT = "unbounded_snapshot"
    """Empty. The event belongs to a snapshot whose start and end are not marked, such as an incremental one."""
    TRUNCATION = "truncation"
    """Empty."""
    CLEARING = "clearing"
    """A sink whose transform deletes the rows that a truncation deletes. Only votes have this sign."""
    COMPARED_SNAPSHOT = "compared_snapshot"
    """Empty. A commit has searched for the rows that the snapshot of this event omitted."""
    UNAVAILABLE = "unavailable"
    """The column whose value the connector has replaced with a placeholder."""
    SHORTENED_KEY = "shortened_key"
    """Empty. A timestamp in a key of the event's batch lost its nanoseconds."""


class Sign(NamedTuple):
    kind: Kind
    detail: str = ""


class Point(NamedTuple):
    """A record's position in its partition, and its Kafka timestamp. `txid` is 0 until the commit."""

    txid: int
    offset: int
    micros: int = 0


class Span(NamedTuple):
    first: Point
    last: Point


class SourceField(NamedTuple):
    """A column of the source table. If `is_filled`, adding it gave the existing rows a value."""

    name: str
    type: str
    is_filled: bool


Spans = dict[int, Span]
"""By the pipeline's partition number."""
Sightings = dict[Sign, Spans]


def add(total: Sightings, more: Sightings) -> None:
    for sign, spans in more.items():
        total[sign] = union([total.get(sign, {}), spans])


def union(parts: Iterable[Spans]) -> Spans:
    total: Spans = {}
    for spans in parts:
        for partition, span in spans.items():
            known = total.get(partition, span)
            total[partition] = Span(min(known.first, span.first), max(known.last, span.last))
    return total


def to_json(sightings: Sightings) -> list[Any]:
    return [[*sign, [[partition, *span] for partition, span in spans.items()]] for sign, spans in sightings.items()]


def from_json(stored: Iterable[Any]) -> Sightings:
    return {
        Sign(Kind(kind), detail): {partition: Span(Point(*first), Point(*last)) for partition, first, last in spans}
        for kind, detail, spans in stored
        if kind in Kind.__members__.values()
    }


def encode_fields(fields: Sequence[SourceField]) -> str:
    return json.dumps(fields, separators=(",", ":"))


def decode_fields(detail: str) -> list[SourceField]:
    return [SourceField(*each) for each in json.loads(detail)]


def digest(text: str) -> str:
    """Identify a producer's text without storing it."""
    return sha256(text.encode(errors="backslashreplace")).hexdigest()[:16]
