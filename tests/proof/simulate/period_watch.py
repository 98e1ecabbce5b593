"""What every snapshot must show of closed periods, and what a consumer of the announcements must end up with."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

from ratchet.spec.pipeline import DEAD_LETTERS
from tests.proof.reference import shown
from tests.proof.simulate.days import LATE, LATENESS, day_of, event_time, midnight
from tests.proof.simulate.logs import Logs, place_in
from tests.proof.simulate.seen import Closings, Seen
from tests.proof.simulate.shapes import DATED

NEVER = datetime.min.replace(tzinfo=UTC)
QUERIES = {
    "events": "select * from ratchet.period_events order by id",
    "undelivered": "select txid from ratchet.steps "
    "where pipeline = 'line' and step > (select coalesce(max(step), 0) from ratchet_marks.marks)",
}
DatedRows = set[tuple[datetime, str, tuple]]
"""The event time, sink and values of each row."""


def closings_of(rows: Mapping[str, list[Any]], transactions: list[Any], before: Closings) -> Closings:
    """Interpret the results of QUERIES. A late release clears earlier cutoffs, so those are remembered."""
    cutoffs = {
        (row.txid, row.revision): row.cutoff and datetime.fromisoformat(row.cutoff["time"])
        for row in transactions
        if row.applied is not None
    }
    undelivered = {row.txid for row in rows.get("undelivered", ())}
    return Closings(rows.get("events", []), cutoffs | before.cutoffs, undelivered)


@dataclass
class PeriodWatch:
    """Holds the facts from outside the ledger, which a restore does not change."""

    logs: Logs
    counted: Counter[str]
    timely: list[dict[int, int]] = field(default_factory=list)
    """For each day that is due, Kafka's end offsets at the moment when its lateness passed."""
    released: set[int] = field(default_factory=set)
    announcements: list[dict[str, Any]] = field(default_factory=list)
    _rows_at_event: dict[int, DatedRows] = field(default_factory=dict)

    @property
    def now(self) -> datetime:
        """Alternately the first and the last moment at which exactly these days are due."""
        days = len(self.timely)
        return midnight(days + days % 2) + LATENESS - timedelta(microseconds=days % 2)

    def end_day(self) -> None:
        self.timely.append(dict(self.logs.stable))

    def check(self, before: Seen, seen: Seen) -> None:
        rows, events = _rows(seen), seen.closings.events[len(before.closings.events) :]
        for event in events:
            self._rows_at_event[event.id] = rows
            self.counted[f"period events: {event.kind}"] += 1
            if event.kind == "close":
                self._check_closing(event, before, seen)
        for time, sink, row in rows ^ _rows(before):
            is_restated = any(each.kind != "close" and _covers(each, time) for each in events)
            assert time >= _closed_until(before) or is_restated, f"{sink} changed at {time} without an event: {row}"
        for _, partition, offset, *_ in _late(seen):
            day = day_of(partition, offset)
            is_late = day < len(self.timely) and offset >= self.timely[day][partition]
            assert is_late, f"record {partition, offset} of day {day} arrived in time, but was rejected"
        for (txid, revision), row in before.transactions.items():
            is_same = seen.transactions[txid, revision].cutoff == row.cutoff
            assert is_same or txid in self.released, f"the cutoff of {txid} changed without `release --late`"
        self.counted["late records"] += len(_late(seen) - _late(before))

    def _check_closing(self, event: Any, before: Seen, seen: Seen) -> None:
        due = {midnight(day): ends for day, ends in enumerate([{}, *self.timely])}
        assert event.until_time in due, f"{event} does not end at a local midnight that is due"
        assert (event.from_time or NEVER) == _closed_until(before) < event.until_time, f"{event} does not continue"
        ends = due[event.until_time]
        unplanned = [(p, reached, ends.get(place_in(seen.names, p), 0)) for p, reached in seen.reached.items()]
        assert not self.logs.records(seen.names, unplanned), f"{event} did not wait for the plan of {unplanned}"
        rejected = {txid for *_, txid, error in seen.contents.get(DEAD_LETTERS, ()) if error != LATE}
        for txid, ranges in seen.ranges.items():
            records = self.logs.records(seen.names, ranges)
            if any(offset < ends.get(p, 0) and _covers(event, event_time(p, offset)) for p, offset in records):
                assert txid <= seen.head and txid not in seen.closings.undelivered, f"{event} did not wait for {txid}"
                is_voided = seen.transactions[txid, 0].state == "VOIDED"
                assert (is_voided or txid in rejected) == (txid in event.incomplete), (
                    f"{event} misreports transaction {txid}"
                )

    def check_finished(self, seen: Seen) -> None:
        """A consumer that copies each announced range must have the rows of all days that are due."""
        until, copied = midnight(len(self.timely)), DatedRows()
        assert _closed_until(seen) == until, f"the days are closed until {_closed_until(seen)} instead of {until}"
        for extra in self.announcements:
            for span in filter(None, (extra["closed"], extra["restated"])):
                start, end = (datetime.fromisoformat(span[key]) if span[key] else NEVER for key in ("from", "until"))
                copied = {row for row in copied if not start <= row[0] < end}
                copied |= {row for row in self._rows_at_event[extra["event_id"]] if start <= row[0] < end}
        differences = copied ^ {row for row in _rows(seen) if row[0] < until}
        assert not differences, f"a consumer of {self.announcements} is wrong about {differences}"


def _covers(event: Any, time: datetime) -> bool:
    return (event.from_time or NEVER) <= time < event.until_time


def _closed_until(seen: Seen) -> datetime:
    return max((each.until_time for each in seen.closings.events if each.kind == "close"), default=NEVER)


def _late(seen: Seen) -> set[tuple]:
    return {letter for letter in seen.contents.get(DEAD_LETTERS, ()) if letter[-1] == LATE}


def _rows(seen: Seen) -> DatedRows:
    rows = DatedRows()
    for sink in DATED:
        partition, offset = map(shown(sink).index, ("_partition", "_offset"))
        rows |= {(event_time(row[partition], row[offset]), sink.name, row) for row in seen.contents.get(sink.name, ())}
    return rows
