"""The pipeline `payments`, and an observer of its closed periods. Times are in seconds since 1970."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple

import psycopg
from confluent_kafka import Consumer, KafkaException, TopicPartition
from psycopg.rows import namedtuple_row

from ratchet.spec.periods import PERIODS_DAG
from tests.proof.faults.world import World
from tests.proof.witness.comparison import Testimony, compare
from tests.proof.witness.console import read
from tests.proof.witness.plain import Made

from .line import GIVEN_UP, CampaignLine
from .producers import _LOG, OPTIONS

NAME, LOOK_SECONDS = "payments", 2
_EVENTS = """
    select id, at, kind, coalesce(extract(epoch from from_time), 0) as start, extract(epoch from until_time) as until
    from ratchet.period_events
"""
_CLOCK = "select extract(epoch from greatest(clock_timestamp(), checked_at))::float8 from ratchet.periods"
_CUTOFFS = """
    select partition, from_offset, until_offset, extract(epoch from (cutoff->>'time')::timestamptz)::bigint as time
    from ratchet.ranges join ratchet.transactions using (pipeline, txid)
    where pipeline = %s and revision = 0 and cutoff is not null
"""
_LATE = "select distinct txid from ratchet.dead_letters where pipeline = %s and error ^@ 'late' order by txid"


class Snapshot(NamedTuple):
    events: set[Any]
    totals: set[Any]

    @classmethod
    def read(cls, conn: psycopg.Connection) -> Snapshot:
        return cls(set(conn.execute(_EVENTS)), set(conn.execute("select minute, cents_sum, n from payments_minutes")))

    @property
    def closed_until(self) -> float:
        return max((each.until for each in self.events if each.kind == "close"), default=0)


def unrestated(before: Snapshot, after: Snapshot) -> set[int]:
    """Return the closed minutes whose totals have changed without a new restatement."""
    if not before.events <= after.events:
        # The ledger was restored.
        return set()
    restatements = [each for each in after.events - before.events if each.kind != "close"]
    changed = {row.minute for row in before.totals ^ after.totals if row.minute * 60 < before.closed_until}
    return {minute for minute in changed if not any(each.start <= minute * 60 < each.until for each in restatements)}


def unannounced(events: set[Any], announcements: list[dict[str, Any]]) -> list[Any]:
    """Return the ledger's events that no asset event covers."""

    def covers(extra: dict[str, Any], event: Any) -> bool:
        span = extra["closed" if event.kind == "close" else "restated"]
        if not span or extra["event_id"] < event.id:
            return False
        start, until = (datetime.fromisoformat(span[key]).timestamp() if span[key] else 0 for key in ("from", "until"))
        return start <= event.start and event.until <= until

    return [event for event in sorted(events) if not any(covers(extra, event) for extra in announcements)]


class ClosingLine(CampaignLine):
    def __init__(self, world: World, deployed: Path):
        super().__init__(NAME, world.stack, world.holds, deployed)
        self._last, self._faults, self._late = Snapshot(set(), set()), list[str](), 0
        self._timely: dict[int, list[int]] = {}
        """For each minute, end offsets that Kafka had while it was the first one that was not due."""
        self._awaited: set[Any] | None = None
        self._stop, self._pool = threading.Event(), ThreadPoolExecutor(1, thread_name_prefix="periods")
        self._observer = self._pool.submit(self._observe)

    def __exit__(self, *error: object) -> None:
        self._stop.set()
        self._pool.shutdown()
        super().__exit__(*error)
        self._observer.result()

    def _observe(self) -> None:
        clock, partitions = 0.0, [TopicPartition(NAME, number) for number in range(OPTIONS[NAME])]
        with closing(Consumer({**self._kafka, "group.id": "observer"}, logger=_LOG)) as consumer:
            while not self._stop.wait(LOOK_SECONDS):
                # Kafka is asked first, so these records arrived before the ledger's clock is read.
                offsets = [None]
                with suppress(KafkaException):
                    offsets = [consumer.get_watermark_offsets(each, timeout=2) for each in partitions]
                with suppress(psycopg.OperationalError):
                    # A fault can set the clock forward and back again.
                    clock = max(clock, self._look())
                    if all(offsets):
                        minute = int(clock - self.spec.close.lateness.total_seconds()) // 60
                        self._timely[minute] = [end for _, end in offsets]

    def _look(self) -> float:
        """Compare a snapshot with the previous one, and return the ledger's time."""
        with psycopg.connect(self._url, row_factory=namedtuple_row, connect_timeout=5) as conn:
            conn.execute("set transaction isolation level repeatable read, read only")
            snapshot = Snapshot.read(conn)
            if minutes := unrestated(self._last, snapshot):
                self._faults.append(f"the closed minutes {sorted(minutes)} changed without a restatement")
            self._last = snapshot
            return conn.execute(_CLOCK).fetchone()[0]

    def release_late(self) -> str | None:
        """Release the oldest late records, but leave some for the final comparison."""
        txids = [str(row.txid) for row in self._ledger.execute(_LATE, [NAME])]
        if len(txids) < 2 or self.waiting_replays():
            return None
        return self.command("release", NAME, "--late", "--to", txids[0], "--reason", GIVEN_UP).strip()

    def is_drained(self) -> bool:
        """Periods keep closing, so only the events up to the last commit must have been announced."""
        if not super().is_drained():
            return False
        self._awaited = self._awaited or set(self._ledger.execute(_EVENTS))
        return bool(self._awaited) and not unannounced(self._awaited, self._announcements())

    def _announcements(self) -> list[dict[str, Any]]:
        extras: list[dict[str, Any]] = []
        while True:
            params = {"source_dag_id": PERIODS_DAG, "order_by": "timestamp", "offset": len(extras)}
            if not (page := self._ok(self._http.get("/assets/events", params=params)).json()["asset_events"]):
                return extras
            extras += [each["extra"] for each in page]

    def examine(self) -> list[Testimony]:
        cutoffs, timely = self._ledger.execute(_CUTOFFS, [NAME]).fetchall(), dict(self._timely)
        times = {(r.partition, offset): r.time for r in cutoffs for offset in range(r.from_offset, r.until_offset)}
        rejected: list[str] = []

        def is_late(partition: int, offset: int, outputs: Made) -> bool:
            rows = outputs.get("payments_rows")
            if not rows or rows[0]["minute"] * 60 >= times.get((partition, offset), 0):
                return False
            self._late += 1
            if any(minute <= rows[0]["minute"] and offset < ends[partition] for minute, ends in timely.items()):
                rejected.append(f"partition {partition}, offset {offset} arrived in time, but was rejected")
            return True

        testimony = compare(self.spec, read(self._kafka, NAME), self._url, is_late=is_late)
        testimony.lost.add(len(rejected), rejected)
        testimony.different.add(len(self._faults), self._faults)
        return [testimony]

    def coverage(self) -> dict[str, int]:
        closings = sum(each.kind == "close" for each in self._last.events)
        return {"closings": closings, "restatements": len(self._last.events) - closings, "late records": self._late}
