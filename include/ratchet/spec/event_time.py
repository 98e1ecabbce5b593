"""The source column that a pipeline's dates refer to."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from ratchet.spec.columns import TXN_TIME, Column
from ratchet.spec.locations import locations_of, options_of
from ratchet.spec.source import Topic
from ratchet.spec.types import Date, Timestamp


@dataclass(frozen=True)
class EventColumn:
    """The column, and the hashes under which its times are stored. `timezone` applies to dates."""

    name: str
    definition: str
    """Covers the column's type, its locations in a record and the options of its format."""
    formats: str
    """Also covers the other columns, which decide whether a record can be decoded at all."""
    timezone: str

    @classmethod
    def of(cls, name: str, sources: Sequence[Topic], timezone: str) -> EventColumn:
        own, others = dict[str, object](), dict[str, object]()
        for source in sources:
            title = source.title if len(sources) > 1 else ""
            for column in (each for each in source.columns if each.name == name):
                declared = source.key if column in source.key_columns else source.value
                zone = timezone if isinstance(column.type, Date) else ""
                own[title] = str(column.type), zone, locations_of(source, column), options_of(declared)
                options = options_of(source.value), options_of(source.key), source.tombstones, source.ignored_key_fields
                others[title] = [*map(str, source.columns)], options
        return cls(name, _digest(own), _digest([own, others]), timezone)

    def definition_for(self, *, has_dead_letters: bool) -> str:
        """Return the hash under which a transaction's times stay valid.

        A record that cannot be decoded counts by its Kafka timestamp, until any change of the format makes it readable.
        """
        return self.formats if has_dead_letters else self.definition


def _digest(document: object) -> str:
    return hashlib.sha256(json.dumps(document, sort_keys=True).encode()).hexdigest()[:16]


def txn_time_problem(name: str) -> str:
    """Explain why a column `from _txn_time` cannot assign records to dates or periods."""
    return (
        f"column {name!r} has the transaction's time, which a record lacks until it is loaded. Use a time from the "
        "message, or a column that is declared as `timestamp not null from _timestamp`"
    )


def _is_record_time(column: Column) -> bool:
    return isinstance(column.type, Timestamp | Date) and column.source != TXN_TIME


def event_time_problems(name: str, sources: Sequence[Topic]) -> Iterator[str]:
    """Yield the reasons why a column cannot be the event time. With routes, one source that declares it is enough."""
    columns = [(source, column) for source in sources for column in source.columns]
    if name == "_timestamp":
        yield (
            "dates refer to Kafka timestamps by default. Remove event_time, or with close, name a column that is "
            "declared as `timestamp from _timestamp`"
        )
    elif all(column.name != name for _, column in columns):
        usable = dict.fromkeys(repr(each.name) for _, each in columns if _is_record_time(each))
        remedy = f"Use {' or '.join(usable)}" if usable else "Declare a timestamp or date column in the topic's format"
        yield f"{name!r} is not a column of the source. {remedy}"
    for source, column in columns:
        if column.name == name and column.source == TXN_TIME:
            yield txn_time_problem(name)
        if column.name == name and not isinstance(column.type, Timestamp | Date):
            yield (
                f"column {name!r} of {source.title!r} has type {column.type}. Declare it as timestamp or date, or as "
                "timestamp(millis) for a number of milliseconds. For text that is not ISO 8601, also set the format's "
                "time_patterns"
            )
