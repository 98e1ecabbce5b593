"""A range of Kafka timestamps or event times."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

END_OF_TIME = datetime(9999, 1, 1, tzinfo=UTC)


@dataclass(frozen=True)
class Period:
    """From `start` up to, but not including, `end`."""

    start: datetime
    end: datetime

    def __post_init__(self) -> None:
        # Python compares times of one zone by the wall clock, which is wrong across a daylight-saving change.
        object.__setattr__(self, "start", self.start.astimezone(UTC))
        object.__setattr__(self, "end", self.end.astimezone(UTC))

    def describe(self, timezone: str) -> str:
        """Format the period in a time zone: `2026-03-02 00:00 until 2026-03-03 00:00 (Europe/Berlin)`."""
        zone = ZoneInfo(timezone)
        start, end = (
            f"{each.astimezone(zone):%Y-%m-%d %H:%M:%S}".removesuffix(":00") for each in (self.start, self.end)
        )
        return f"{start} until {end} ({timezone})"
