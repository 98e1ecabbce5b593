"""Decides which changes belong in a run's note, where several runs share the replays."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from datetime import date, time

from sqlalchemy import Connection

from ratchet.features.corrections.partial import partly_selected
from ratchet.ledger.requests import Request
from ratchet.ledger.rows import Transaction
from ratchet.ledger.times.time_range import Period, Periods
from ratchet.runs.effects import combined_changes
from ratchet.sinks.accumulate import Accumulate
from ratchet.sinks.lookup import all_sinks_of
from ratchet.sinks.revisions.row_changes import UNCHANGED, RowChanges, combine
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.zones import ZoneInfo
from ratchet.status.change_text import describe_changes
from ratchet.values.spans import spans

_Parts = Sequence[tuple[int, RowChanges]]
"""Each revision's txid, and its changes to one sink."""


@dataclass(frozen=True)
class Attribution:
    """A run's part of some replays.

    `changes` has each sink's part, and `revisions` are those whose other counts belong to the run. `lower_bounds`
    names the sinks whose count is a minimum, and `remarks` say where the rest is.
    """

    revisions: Sequence[Transaction]
    changes: Mapping[str, RowChanges]
    lower_bounds: frozenset[str]
    remarks: Sequence[str]

    def describe(self, requested: Period | None = None) -> list[str]:
        return [*describe_changes(self.changes, requested, lower_bounds=self.lower_bounds), *self.remarks]


def attribute(
    conn: Connection, spec: Pipeline, revisions: Sequence[Transaction], request: Request | None = None
) -> Attribution:
    """Give a run the replays that it asked for. A batch of the queue asked for none, and gets those that it processed.

    A replay that also covers other runs of a Backfill is divided by date. What has no date goes to the run that
    processed it, so that no two notes count the same change.
    """
    if request and request.kind == "queue":
        revisions = [row for row in revisions if row.run_id == request.run_id]
    txids = {row.txid for row in revisions}
    shared = shared_txids(conn, spec, sorted(txids), request) if request else set[int]()
    own = [row for row in revisions if row.txid not in shared or (request and row.run_id == request.run_id)]
    own_keys = {(row.txid, row.revision) for row in own}
    parts: dict[str, list[tuple[int, RowChanges]]] = {}
    included, omitted, batched = (dict[str, set[int]]() for _ in range(3))
    for row in revisions:
        by_sink = combined_changes(spec, [row])
        event_dates = {day for c in by_sink.values() if c.column and c.column.is_event_time for day in c.dates}
        for sink, whole in by_sink.items():
            if whole.counted_with:
                if whole.counted_with not in txids:
                    batched.setdefault(sink, set()).add(row.txid)
                continue
            part = _of_own_dates(whole, request, event_dates) if request and row.txid in shared else whole
            if part is None and (row.txid, row.revision) not in own_keys:
                omitted.setdefault(sink, set()).add(row.txid)
                continue
            if part is None:
                included.setdefault(sink, set()).add(row.txid)
            parts.setdefault(sink, []).append((row.txid, part or whole))
    changes, lower_bounds = dict[str, RowChanges](), set[str]()
    for sink in (each for each in all_sinks_of(spec) if each.name in parts):
        total = combine(parts[sink.name], is_keyed=bool(sink.key_columns))
        is_bounded = isinstance(sink, Accumulate) and total.accuracy == "at most"
        if is_bounded and (least := _fewest_rows(parts[sink.name], sink.key_names)):
            total = replace(total, rows=least)
            lower_bounds.add(sink.name)
        if total.changed is not False or sink.name not in omitted | batched:
            changes[sink.name] = total
    remarks = [
        *_remark(included, "The counts of {} include this Backfill's other dates in {}."),
        *_remark(omitted, "The changes to {} in {} span several dates, and are in the notes of other runs."),
        *_remark(batched, "The changes to {} in {} are in the note of the run that replayed them with earlier ones."),
    ]
    return Attribution(revisions=own, changes=changes, lower_bounds=frozenset(lower_bounds), remarks=remarks)


def shared_txids(conn: Connection, spec: Pipeline, txids: Sequence[int], request: Request) -> set[int]:
    """Select the transactions whose replay may have served other runs of the request's Backfill too."""
    if request.selected is None or request.selected == request.needed:
        return set()
    return partly_selected(conn, spec, txids, request.needed)


def _of_own_dates(changes: RowChanges, request: Request, event_dates: Set[date]) -> RowChanges | None:
    """Leave out the dates of the Backfill's other runs. Returns None if the changes cannot be divided.

    Only the runs of the revision's `event_dates` report it, so no other date can be left to its run.
    """
    if changes.changed is False:
        return changes
    column, period = changes.column, request.period
    if not (column and period and changes.has_all_dates and changes.dates.keys() <= event_dates):
        return None
    if any(each.astimezone(ZoneInfo(column.timezone)).time() != time(0) for each in (period.start, period.end)):
        return None

    def is_within(day: date, periods: Periods | None) -> bool:
        return any(not replace(column, is_event_time=True).is_outside(day, each) for each in periods or ())

    dates = {
        day: rows
        for day, rows in changes.dates.items()
        if is_within(day, request.needed) or not is_within(day, request.selected)
    }
    if len(dates) == len(changes.dates):
        return changes
    if not dates:
        return UNCHANGED
    # A row that moved counts on both dates.
    may_repeat = changes.accuracy == "exact" and len(dates) > 1 and sum(changes.dates.values()) != changes.rows
    rows = None if changes.rows is None else sum(dates.values())
    return replace(changes, dates=dates, rows=rows, accuracy="at most" if may_repeat else changes.accuracy)


def _fewest_rows(parts: _Parts, key: Container[str]) -> int | None:
    """Count the totals that have certainly changed. Transactions mostly share them, so a sum would be far too high."""
    if any(each.accuracy != "exact" or each.rows is None for _, each in parts):
        return None
    by_date: dict[date, int] = {}
    for _, each in parts:
        for day, rows in each.dates.items() if each.column and each.column.name in key else ():
            by_date[day] = max(by_date.get(day, 0), rows)
    return max(sum(by_date.values()), *(each.rows or 0 for _, each in parts))


def _remark(txids: Mapping[str, set[int]], text: str) -> list[str]:
    return [text.format(", ".join(txids), spans({txid for each in txids.values() for txid in each}))] if txids else []
