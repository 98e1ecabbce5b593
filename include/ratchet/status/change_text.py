"""Words the changed rows and dates of sinks, for task logs and run notes."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from datetime import date

from ratchet.ledger.times.time_range import Period
from ratchet.ledger.work import counted
from ratchet.sinks.revisions.row_changes import RowChanges
from ratchet.values.txids import Txids

NOTE_RANGES = 6
"""A note lists this many ranges of dates for each sink."""


def describe_changes(
    changes: Mapping[str, RowChanges],
    requested: Period | None = None,
    limit: int | None = NOTE_RANGES,
    *,
    lower_bounds: Container[str] = (),
) -> list[str]:
    """Warn of dates that were not requested, and then describe each sink. `lower_bounds` have a minimum as count."""
    lines: list[str] = []
    for sink, each in changes.items():
        if outside := [day for day in each.dates if each.column and each.column.is_outside(day, requested)]:
            # The counts of several dates would include a moved row twice.
            is_exact = each.accuracy == "exact" and each.rows is not None
            has_count = is_exact and (
                len(outside) == 1 or (each.has_all_dates and sum(each.dates.values()) == each.rows)
            )
            rows = f" ({counted(sum(each.dates[day] for day in outside), 'row')})" if has_count else ""
            lines.append(f"WARNING: {sink} also changed outside the requested dates: {_dates(outside, limit)}{rows}.")
    for sink, each in changes.items():
        if each.changed is not False:
            lines.append(f"{sink}: {_describe(each, limit, is_minimum=sink in lower_bounds)}.")
    if unchanged := [sink for sink, each in changes.items() if each.changed is False]:
        lines.append(f"Unchanged: {', '.join(unchanged)}.")
    return lines


def _describe(changes: RowChanges, limit: int | None, *, is_minimum: bool) -> str:
    if changes.counted_with:
        return f"its changes are counted with those of transaction {changes.counted_with}"
    if changes.changed is None:
        return "not compared, so any date may have changed"
    text = f"at least {counted(changes.rows or 0, 'row')} changed" if is_minimum else f"{_rows(changes)} changed"
    if changes.column is None:
        return text
    dates = _dates(changes.dates, limit), "" if changes.has_all_dates else "unknown dates"
    return f"{text}, by {changes.column.name}: {' and '.join(filter(None, dates))}"


def _rows(changes: RowChanges) -> str:
    if changes.rows is None:
        return "rows"
    rows = int(float(f"{changes.rows:.2g}")) if changes.accuracy == "about" else changes.rows
    return f"{changes.accuracy} {counted(rows, 'row')}".removeprefix("exact ")


def _dates(dates: Iterable[date], limit: int | None) -> str:
    ranges = Txids.of(day.toordinal() for day in dates).ranges
    listed = [" to ".join(str(date.fromordinal(end)) for end in dict.fromkeys(ends)) for ends in ranges[:limit]]
    others = sum(last - first + 1 for first, last in ranges[len(listed) :])
    return ", ".join(listed) + (f" and {counted(others, 'later date')}" if others else "")
