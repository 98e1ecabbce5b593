"""The source column that a pipeline's dates refer to."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from ratchet.spec.source import Topic
from ratchet.spec.types import Date, Timestamp


@dataclass(frozen=True)
class EventColumn:
    """`definition` is a hash of the declarations that decide the column's values. `timezone` applies to dates."""

    name: str
    definition: str
    timezone: str

    @classmethod
    def of(cls, name: str, sources: Sequence[Topic], timezone: str) -> EventColumn:
        parts = sorted(
            f"{source.title if len(sources) > 1 else ''} {column.type} {' '.join(map(str, column.sources))} "
            f"{timezone if isinstance(column.type, Date) else ''}"
            for source in sources
            for column in source.columns
            if column.name == name
        )
        return cls(name, hashlib.sha256("\n".join(parts).encode()).hexdigest()[:16], timezone)


def event_time_problems(name: str, sources: Sequence[Topic]) -> Iterator[str]:
    """Yield the reasons why a column cannot be the event time. With routes, one source that declares it is enough."""
    columns = [(source, column) for source in sources for column in source.columns]
    if name == "_timestamp":
        yield "dates refer to Kafka timestamps by default. Remove event_time"
    elif all(column.name != name for _, column in columns):
        usable = dict.fromkeys(repr(each.name) for _, each in columns if isinstance(each.type, Timestamp | Date))
        remedy = f"Use {' or '.join(usable)}" if usable else "Declare a timestamp or date column in the topic's format"
        yield f"{name!r} is not a column of the source. {remedy}"
    for source, column in columns:
        if column.name == name and not isinstance(column.type, Timestamp | Date):
            yield (
                f"column {name!r} of {source.title!r} has type {column.type}. Declare it as timestamp or date, or as "
                "timestamp(millis) for a number of milliseconds"
            )
