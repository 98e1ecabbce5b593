"""The declaration of periods that close."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Annotated

from pydantic import Field, field_validator

from ratchet.spec.declaration import Declaration
from ratchet.spec.parts import DeclaredSink
from ratchet.spec.source import Topic
from ratchet.spec.types import TIMESTAMP

PERIODS_DAG = "ratchet-periods"
"""No pipeline can have this name."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Periods(Declaration, frozen=True):
    """Periods of event time that close, after which their records are late and become dead letters."""

    column: str = Field(kw_only=False)
    """The source's `timestamp not null` column that assigns a record to its period."""
    every: timedelta
    """The length of a period, in whole minutes that divide a day. Periods are aligned with midnight UTC."""
    lateness: Annotated[timedelta, Field(ge=timedelta(0), le=timedelta(days=3650))]
    """The minimum time after its end for which a period accepts records, by the ledger's clock."""
    reopen: bool = False
    """Stops closing, and announces that no period is final any longer, after which `close` can be removed."""

    @field_validator("every")
    @classmethod
    def _divides_a_day(cls, every: timedelta) -> timedelta:
        if every <= timedelta(0) or every % timedelta(minutes=1) or timedelta(days=1) % every:
            raise ValueError(
                "must be whole minutes that divide a day, such as timedelta(hours=1). For weeks or months, close days"
            )
        return every

    def due_until(self, now: datetime) -> datetime:
        """Return the end of the last period whose lateness has passed."""
        return self.start_of(now.astimezone(UTC) - self.lateness)

    def start_of(self, time: datetime) -> datetime:
        """Return the start of the period that contains a time."""
        return _EPOCH + (time - _EPOCH) // self.every * self.every

    def problems(self, source: Topic, sinks: Sequence[DeclaredSink], plan: str) -> Iterator[str]:
        """Yield the reasons why a pipeline with these parts cannot close periods."""
        column = next((each for each in source.columns if each.name == self.column), None)
        if self.column == "_timestamp":
            yield 'the time must be a declared column. Declare "at timestamp not null from _timestamp", and use "at"'
        elif column is None or column.type != TIMESTAMP or column.nullable:
            yield f'every record needs a time. Declare "{self.column} timestamp not null" in the source'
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
