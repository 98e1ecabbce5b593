"""How a revision changed a sink's visible rows. This enters the immutable history, so it has only counts and dates."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from datetime import date
from typing import Any, Literal

from ratchet.sinks.dates import DateColumn

KEY = "changes"
"""The key in a commit's result for a sink. Loads and earlier releases' revisions lack it."""
MAX_DATES = 400
"""A revision stores this many of its latest dates."""
Accuracy = Literal["exact", "at most", "about"]


@dataclass(frozen=True)
class RowChanges:
    """The rows that were added, removed or updated. None means unknown."""

    changed: bool | None = None
    rows: int | None = None
    accuracy: Accuracy = "exact"
    column: DateColumn | None = None
    dates: Mapping[date, int] = field(default_factory=dict[date, int])
    """The changed rows by date, in order. A row that moved counts on both dates."""
    has_all_dates: bool = False
    counted_with: int | None = None
    """The first txid of a batch of replays, if its result has the changes of the others too."""

    @classmethod
    def of(
        cls, column: DateColumn | None, by_date: Mapping[date | None, int], rows: int | None, accuracy: Accuracy
    ) -> RowChanges:
        """Summarize a comparison. Rows without a date are under None."""
        dates = dict(sorted((day, count) for day, count in by_date.items() if day)[-MAX_DATES:])
        return cls(bool(by_date), rows, accuracy, column, dates, bool(column) and len(dates) == len(by_date))

    @classmethod
    def from_applied(cls, applied: Mapping[str, Any]) -> RowChanges:
        """Read a commit's result for one sink."""
        if not (stored := applied.get(KEY)):
            return cls()
        column = DateColumn(**stored["column"]) if stored["column"] else None
        dates = {date.fromisoformat(day): count for day, count in sorted(stored["dates"].items())}
        return cls(**stored | {"column": column, "dates": dates})

    def to_applied(self) -> dict[str, object]:
        return {KEY: {**asdict(self), "dates": {day.isoformat(): count for day, count in self.dates.items()}}}


UNCHANGED = RowChanges(changed=False, rows=0)


def combine(commits: Sequence[tuple[int, RowChanges]], *, is_keyed: bool) -> RowChanges:
    """Return the union of one or more commits' changes, each given with its txid."""
    txids = {txid for txid, _ in commits}
    effective = [(txid, each) for txid, each in commits if each.changed is not False and each.counted_with not in txids]
    leads = {each.counted_with for _, each in effective}
    if len(effective) < 2 or (len(leads) == 1 and None not in leads):
        return (effective or commits)[-1][1]
    parts = [each for _, each in effective]
    column = next((each.column for each in reversed(parts) if each.column), None)
    dates = Counter[date]()
    for each in parts:
        dates.update(each.dates if each.column == column else {})
    counts = [each.rows for each in parts if each.rows is not None]
    may_share_rows = len(parts) > (1 if is_keyed else len({txid for txid, _ in effective}))
    is_estimate = any(each.accuracy == "about" for each in parts)
    return RowChanges(
        any(each.changed for each in parts) or None,
        sum(counts) if len(counts) == len(parts) else None,
        "about" if is_estimate else "at most" if may_share_rows else "exact",
        column,
        dict(sorted(dates.items())),
        all(each.has_all_dates and each.column == column for each in parts),
    )
