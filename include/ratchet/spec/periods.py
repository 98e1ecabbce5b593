"""The declaration of periods that close."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Annotated, Literal

from pydantic import Field, ValidationError, field_validator

from ratchet.spec.calendar import Calendar, check_time_zone
from ratchet.spec.columns import TXN_TIME
from ratchet.spec.declaration import Declaration
from ratchet.spec.event_time import txn_time_problem
from ratchet.spec.parts import DeclaredSink
from ratchet.spec.source import Topic
from ratchet.spec.types import Date, Timestamp

PERIODS_DAG = "ratchet-periods"
"""No pipeline can have this name."""
_DAY, _MINUTE = timedelta(days=1), timedelta(minutes=1)


class Periods(Declaration, frozen=True):
    """Periods of event time that close, after which their records are late and become dead letters."""

    column: str = Field(kw_only=False)
    """The source's `timestamp not null` column that assigns a record to its period, also with a unit such as
    `timestamp(millis)`. For days, weeks and months it can be a `date not null`, which is that day in the periods' zone.
    """
    every: timedelta | Literal["day", "week", "month"]
    """A calendar day, a week from Monday, a month, or whole minutes that divide a day and are aligned with midnight."""
    lateness: Annotated[timedelta, Field(ge=timedelta(0), le=timedelta(days=3650))]
    """The minimum time after its end for which a period accepts records, by the ledger's clock."""
    reopen: bool = False
    """Stops closing, and announces that no period is final any longer, after which `close` can be removed."""
    timezone: str | None = None
    """The IANA time zone of the periods. It defaults to the pipeline's, or to UTC if `every` is a `timedelta`."""

    @field_validator("every", mode="wrap")
    @classmethod
    def _is_length(cls, given: object, validate: Callable[[object], timedelta | str]) -> timedelta | str:
        with suppress(ValidationError):
            every = validate(given)
            if isinstance(every, str) or (every > timedelta(0) and not (every % _MINUTE or _DAY % every)):
                return every
        raise ValueError('must be "day", "week", "month", or whole minutes that divide a day, like timedelta(hours=1)')

    @field_validator("timezone")
    @classmethod
    def _is_time_zone(cls, name: str | None) -> str | None:
        return None if name is None else check_time_zone(name)

    def calendar(self, pipeline_timezone: str) -> Calendar:
        """Return the boundaries that these periods have in a pipeline."""
        if isinstance(self.every, str):
            return Calendar(self.every, self.timezone or pipeline_timezone)
        return Calendar("day" if self.every == _DAY else str(self.every // _MINUTE), self.timezone or "UTC")

    def in_pipeline(self, pipeline_timezone: str) -> Periods:
        """Return these periods with the `timezone` that they have in a pipeline."""
        return self.model_copy(update={"timezone": self.calendar(pipeline_timezone).timezone})

    def due_until(self, now: datetime, pipeline_timezone: str = "UTC") -> datetime:
        """Return the end of the last period whose lateness has passed."""
        return self.start_of(now.astimezone(UTC) - self.lateness, pipeline_timezone)

    def start_of(self, time: datetime, pipeline_timezone: str = "UTC") -> datetime:
        """Return the start of the period that contains a time."""
        return self.calendar(pipeline_timezone).start_of(time)

    def problems(self, source: Topic, sinks: Sequence[DeclaredSink], plan: str) -> Iterator[str]:
        """Yield the reasons why a pipeline with these parts cannot close periods."""
        column = next((each for each in source.columns if each.name == self.column), None)
        if self.column == "_timestamp":
            yield 'the time must be a declared column. Declare "at timestamp not null from _timestamp", and use "at"'
        elif self.column == TXN_TIME.part or (column and column.source == TXN_TIME):
            yield txn_time_problem(self.column)
        elif column is None or not isinstance(column.type, Timestamp | Date):
            yield (
                f'every record needs a time. Declare "{self.column} timestamp not null" in the source, '
                f'"{self.column} timestamp(millis) not null" for a number of milliseconds, or '
                f'"{self.column} date not null" for a date'
            )
        elif isinstance(column.type, Date) and isinstance(self.every, timedelta) and self.every < _DAY:
            yield f'column {self.column!r} is a date, so no period can be shorter than a day. Set every="day"'
        elif column.nullable:
            yield f'every record needs a time. Declare "{self.column} {column.type} not null" in the source'
        if source.deletes:
            yield "the source has deletions, which could change a closed period. Read a topic of immutable events"
        if plan == "interval":
            yield 'plan="interval" would hold back records that a period waits for. Remove plan; Backfill still works'
        for sink in sinks:
            if sink.takes_deletions:
                yield (
                    f"a later record could replace a closed period's row in {sink.name!r}. Use First to remove "
                    "duplicates, or move the Upsert to a pipeline without close"
                )
            if getattr(sink, "keep", None) is not None:
                yield (
                    f"keep would delete closed periods from {sink.name!r}. Remove keep, or move the sink to a "
                    "pipeline without close"
                )
