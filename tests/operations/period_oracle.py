"""The closings and restatements that a pipeline with periods must record, computed without product code."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

from .gaps import expected_gaps
from .oracle import DIRECT, Oracle
from .records import Position, Row

HOUR, START, NEVER = timedelta(hours=1), datetime(2024, 1, 1, tzinfo=UTC), datetime.min.replace(tzinfo=UTC)
CALENDARS = (
    ("day", "Europe/Berlin", datetime(2024, 3, 27)),
    ("week", "America/New_York", datetime(2023, 10, 9)),
    ("month", "Australia/Lord_Howe", datetime(2012, 1, 1)),
    ("day", "America/Santiago", datetime(2023, 8, 31)),
)
"""A length, a zone and a start shortly before a clock change. Santiago's clocks skip a midnight."""


class Event(NamedTuple):
    kind: str
    start: datetime
    until: datetime
    txid: int | None
    incomplete: list[int]


@dataclass
class Closing:
    until: datetime
    timely: set[Position]
    """The records that were unplanned when the periods became due."""
    last_txid: int | None = None
    """The last transaction without the cutoff, once the timely records are planned."""


@dataclass
class PeriodModel:
    cutoff: datetime = NEVER
    closed_until: datetime = NEVER
    closing: Closing | None = None
    cutoffs: dict[int, datetime] = field(default_factory=dict)
    requested: set[int] = field(default_factory=set)
    admitting: set[tuple[int, int]] = field(default_factory=set)
    """The revisions that load late records."""
    late: set[Position] = field(default_factory=set)
    """The readable records that were rejected as late when they were last processed."""
    rows: set[tuple[str, Row]] = field(default_factory=set)
    """The rows of all sinks at the last check."""
    delivered: set[tuple[str, Row]] = field(default_factory=set)
    """The rows that stores have gained or lost since the last check."""
    causes: set[str] = field(default_factory=set)
    """The kinds of restatement for which there has been a reason since the last check."""
    seen: list[datetime] = field(default_factory=list)
    """The recording time of each event, which identifies it across restores."""
    unannounced: list[Event] = field(default_factory=list)
    restored_until: datetime = NEVER


class ClosingOracle(Oracle):
    every: timedelta | str = HOUR
    zone = "UTC"

    @property
    def periods(self) -> PeriodModel:
        """It is part of the database, so that it is restored and dropped with it."""
        return vars(self.db).setdefault("periods", PeriodModel())

    def start_of(self, period: int) -> datetime:
        return START + HOUR * period

    def time_of(self, position: Position) -> datetime:
        return self.start_of(position[1] + Random(str(position)).randint(-3, 3))

    def plan(self) -> None:
        super().plan()
        self.periods.cutoffs[len(self.db.plans)] = self.periods.cutoff

    def commit(self, txid: int, revision: int, is_release: bool) -> None:
        if (txid, revision) in self.periods.admitting and (is_release or not self.repairs(txid)):
            assert txid in self.periods.requested, f"nobody released the late records of transaction {txid}"
            self.periods.cutoffs[txid] = NEVER
        for position in self.db.plans[txid]:
            if (revision, position) in self.db.processed and (is_release or not self.repairs(txid)):
                is_late = self.db.processed[revision, position] and self.time_of(position) < self.periods.cutoffs[txid]
                (self.periods.late.add if is_late else self.periods.late.discard)(position)
            # A late release leaves the other dead letters alone.
            if (revision, position) not in self.db.processed or self.time_of(position) < self.periods.cutoffs[txid]:
                self.db.processed[revision, position] = None
        if revision:
            self.periods.causes.add("release" if is_release else "replay")
        if any(sink.recomputed for sink in self.db.sinks.values()):
            self.periods.causes.add("migrate")
        super().commit(txid, revision, is_release)

    def recompute_totals(self) -> None:
        self.periods.causes.add("migrate")
        super().recompute_totals()

    def remove(self, *arguments: Any, **options: Any) -> int:
        self.periods.causes.add("erase")
        return super().remove(*arguments, **options)

    @contextmanager
    def _writing(self, name: str, *causes: str) -> Iterator[None]:
        before = set(self.stores[name].rows)
        yield
        self.periods.causes.update(causes)
        self.periods.delivered |= {(name, row) for row in before.symmetric_difference(self.stores[name].rows)}

    def deliver(self, name: str, step: int) -> None:
        link = self.db.links[name]
        with self._writing(name, *["fill"] * bool(step > link.step and (link.gaps or link.is_catching_up))):
            super().deliver(name, step)

    def rebuild(self, name: str, *arguments: Any) -> None:
        with self._writing(name, "fill", "attach"):
            super().rebuild(name, *arguments)

    def complete(self, name: str) -> None:
        with self._writing(name, "fill", "attach"):
            super().complete(name)

    def rewind(self, name: str) -> None:
        self.periods.causes.update(("fill", "attach"))
        super().rewind(name)

    def skip_to(self, name: str, step: int) -> set[int]:
        self.periods.causes.update(("fill", "attach") if self.stores[name].unaudited else ())
        return super().skip_to(name, step)

    def is_delivered(self, txid: int) -> bool:
        """Whether the destinations that events wait for have all revisions, and the loads up to a txid."""
        pending = []
        for name, link in self.db.links.items():
            if link.attached:
                pending += [change for changes in self.db.log[link.step :] for change in changes.values()]
            elif self.sink_of(name).kind == DIRECT:
                pending += [
                    each[link.sink] for each in self.db.log[max(link.step, link.abandoned) :] if link.sink in each
                ]
        return all(change.kind == "load" and change.txid > txid for change in pending)

    def close(self, now: datetime) -> list[Event]:
        """Take the next closing as far as it can go, and return its events."""
        model, unplanned = self.periods, self.unplanned()
        can_plan = self.db.head and not self.db.deleted(unplanned)
        if can_plan and not model.closing and now > model.closed_until:
            model.closing = Closing(now, set(unplanned))
        if not (closing := model.closing):
            return []
        if can_plan and not closing.last_txid and closing.timely.isdisjoint(unplanned):
            closing.last_txid, model.cutoff = len(self.db.plans), closing.until
        if not closing.last_txid or self.db.head < closing.last_txid or not self.is_delivered(closing.last_txid):
            return []
        start, model.closed_until, model.closing = model.closed_until, closing.until, None
        letters = [each for each in self.db.letters if each[1:3] not in model.late]
        incomplete = sorted({each.txid for each in (*expected_gaps(self), *letters) if each.txid <= closing.last_txid})
        again = Event("reclose", start, min(closing.until, model.restored_until), None, [])
        return [again] * (start < again.until) + [Event("close", start, closing.until, closing.last_txid, incomplete)]

    def check_restatements(self, events: list[Event]) -> list[str]:
        """Require a reason for each new event, and an event for each changed row of a closed period.

        Returns the sinks and stores of those rows.
        """
        model = self.periods
        for event in events:
            assert event.kind in model.causes and event.until <= model.closed_until, f"{event} has no reason"
        rows = {
            (name, row)
            for name, sink in self.db.sinks.items()
            for row in (sink.inputs if sink.kind == "Accumulate" else sink.rows())
        }
        restated = []
        # A revision's event precedes its delivery, but must not be announced before it.
        for changed, candidates in ((rows ^ model.rows, events), (model.delivered, model.unannounced)):
            for name, row in changed:
                if row.offset is not None and (time := self.time_of(row[1:3])) < model.closed_until:
                    is_restated = any(each.kind != "close" and each.start <= time < each.until for each in candidates)
                    assert is_restated, f"{name} changed in a closed period without a restatement: {row}"
                    restated.append(name)
        model.rows, model.delivered, model.causes = rows, set(), set()
        return restated


class LocalOracle(ClosingOracle):
    def __init__(self, salt: int, every: str, zone: str, first: datetime):
        super().__init__(salt)
        self.every, self.zone, self._first = every, zone, first.replace(tzinfo=ZoneInfo(zone))

    def start_of(self, period: int) -> datetime:
        if self.every == "month":
            return self._first.replace(year=self._first.year + period // 12, month=period % 12 + 1).astimezone(UTC)
        return (self._first + timedelta(days=period * (7 if self.every == "week" else 1))).astimezone(UTC)

    def time_of(self, position: Position) -> datetime:
        """Each record is from the first or the last millisecond of a period."""
        return super().time_of(position) - timedelta(milliseconds=sum(position) % 2)
