"""Converts Kafka timestamps, which can be any 64-bit number, to datetimes that the ledger can store."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MAX_MICROS = (datetime(9999, 12, 30, tzinfo=UTC) - _EPOCH) // timedelta(microseconds=1)
"""Leaves room for conversion to any time zone."""


def clamped(micros: int) -> datetime:
    """Convert microseconds since 1970 to the nearest time within the years 1970 to 9999."""
    return _EPOCH + timedelta(microseconds=min(max(micros, 0), _MAX_MICROS))
