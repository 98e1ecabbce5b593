"""Timestamps with nanosecond precision."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class NanoDatetime(datetime):
    """A datetime with sub-microsecond digits. Timestamp columns truncate them and JSON columns keep them."""

    beyond: int
    """Nanoseconds beyond the microseconds, 1 to 999."""

    @classmethod
    def of(cls, seconds: int, nanos: int) -> datetime:
        """Convert an epoch time to UTC. Returns a plain datetime if microseconds represent it exactly.

        Raises ValueError or OverflowError unless it is a valid time in the years 1 to 9999.
        """
        if not 0 <= nanos < 1_000_000_000:
            raise ValueError(nanos)
        timestamp = _EPOCH + timedelta(seconds=seconds, microseconds=nanos // 1000)
        if not nanos % 1000:
            return timestamp
        result = cls.combine(timestamp.date(), timestamp.timetz())
        result.beyond = nanos % 1000
        return result

    def isoformat(self, sep: str = "T", timespec: str = "auto") -> str:
        """Format with nine fractional digits, ignoring `timespec`."""
        return super().isoformat(sep, "microseconds").replace("+", f"{self.beyond:03}+")
