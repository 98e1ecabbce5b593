"""The records that a partial revision replaces."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from ratchet.ledger.baseline import Commit
from ratchet.ledger.times.time_range import Periods
from ratchet.values.record_set import RecordSet


@dataclass(frozen=True)
class RecordSelection:
    """A job processes the records whose time is in one of the `periods`. The `erased` ones only lose their rows."""

    periods: Periods
    erased: RecordSet
    owners: tuple[Commit, ...]
    """The commits that gave the slice's records their results, oldest first."""
    latest: datetime
    """A later Kafka timestamp counts as this time."""
