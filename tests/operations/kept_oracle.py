"""Which records a pipeline must keep, may replay and must never show again, computed without product code."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from typing import Any

from tests.proof.timestamps import DAYS, day_of, spans_day

from .oracle import Decoded, Kept, Oracle
from .period_oracle import ClosingOracle
from .records import Position, Row, record

OFF, EXPIRED, YEAR, FOREVER = "off", "a microsecond", "a year", "forever"
RETENTIONS = {OFF: None, EXPIRED: timedelta(microseconds=1), YEAR: timedelta(days=365), FOREVER: "forever"}


def event_day(position: Position) -> int:
    """It is never the day of the Kafka timestamp."""
    return (day_of(*position) + 2) % len(DAYS)


class KeepingOracle(Oracle):
    @property
    def kept(self) -> Kept:
        return self.db.kept

    def source(self, position: Position) -> Row:
        """Return the values of a record in Kafka, which no revision changes."""
        return record(self.db.salt, 0, position, may_be_bad=False)

    def is_malformed(self, position: Position) -> bool:
        return record(self.db.salt, 0, position) is None

    def values(self, revision: int, position: Position, *, may_be_bad: bool) -> Row | None:
        """Every revision gets the kept values, because erasures and scans compare those with the sinks."""
        return record(self.db.salt, 0, position)

    def is_readable(self, txid: int) -> bool:
        return txid in self.kept.txids or (super().is_readable(txid) and txid not in self.kept.erased.values())

    def process(self, txid: int, revision: int, is_release: bool, position: Position, **options: Any) -> Row | None:
        assert position not in self.kept.erased, f"a job has read the erased record {position}"
        self.kept.written[revision, position] = self.kept.retention != OFF and txid not in self.kept.txids
        return super().process(txid, revision, is_release, position, **options)

    def select(self, txid: int, revision: int, position: Position, days: Collection[int]) -> bool:
        self.kept.written[revision, position] = self.kept.retention != OFF and txid not in self.kept.txids
        return super().select(txid, revision, position, days)

    def commit(self, txid: int, revision: int, is_release: bool) -> None:
        kept = self.kept
        assert (txid, revision) not in kept.fenced, f"revision {revision} of {txid} began before an erasure"
        assert not (is_release and txid in kept.outdated), f"a release of {txid} overtook an erasure"
        if not is_release and not ((txid, revision) in self.db.partial and txid in kept.txids):
            records = self.records_of(txid)
            self.db.decoded.setdefault((txid, revision), Decoded(note_fields=self.db.note_fields))
            is_written = all(kept.written[revision, at] for at in records) if records else kept.retention != OFF
            kept.txids |= {txid} if is_written else set()
        drops_erased = not (is_release or self.repairs(txid))
        super().commit(txid, revision, is_release)
        kept.outdated -= {txid} if drops_erased else set()

    def recreate(self) -> None:
        before = self.kept
        super().recreate()
        self.db.kept = Kept(before.retention, before.has_event_time)

    # Retention

    def settings(self) -> tuple[str, ...]:
        """Return the settings after whose change copying starts over."""
        return self.kept.retention, *self.declared_sinks()

    def examined(self) -> int:
        """Return the last txid that is known not to await a copy."""
        if self.kept.retention in (OFF, EXPIRED):
            return self.db.head
        return self.kept.examined.get(self.settings(), 0)

    def copy(self, txid: int) -> None:
        assert self.kept.retention in (YEAR, FOREVER), f"transaction {txid} was copied against keep_records"
        assert txid not in {*self.db.erased, *self.kept.erased.values()}, f"the copy of {txid} restores erased records"
        assert txid in self.loaded() and self.is_readable(txid), f"transaction {txid} cannot have been copied"
        self.kept.txids.add(txid)

    def delete(self, txid: int) -> None:
        kept = self.kept
        assert txid in kept.damaged or txid not in self.unreplayed(), f"an erasure still needs the records of {txid}"
        kept.txids.remove(txid)
        kept.damaged.pop(txid, None)

    # Erasure

    def unreplayed(self) -> set[int]:
        return self.kept.outdated - self.kept.unreplayable

    def kept_positions(self) -> dict[Position, int]:
        return {position: txid for txid in sorted(self.kept.txids) for position in self.records_of(txid)}

    def matches(self, conditions: dict[str, str]) -> dict[Position, int]:
        def is_match(at: Position) -> bool:
            customer = self.source(at).customer
            fields = {"customer": customer, "_key": customer, "_partition": str(at[0]), "_offset": str(at[1])}
            return conditions.items() <= fields.items()

        return {at: txid for at, txid in self.kept_positions().items() if is_match(at)}

    def keep_hidden(self) -> None:
        """Note the superseded rows that pending replays will erase, which no order of the replays may show again."""
        for sink in (each for each in self.written_sinks().values() if each.kind.startswith("Upsert")):
            rows = sorted(sink.inputs, key=lambda row: (sink.kind != "Upsert" and row.amount, row))
            superseded = set(rows).difference({row.customer: row for row in rows}.values())
            sink.deleted |= {row for row in superseded if self.kept.erased.get(row[1:3]) in self.unreplayed()}

    def erase(self, txid: int, position: Position) -> None:
        self.kept.erased[position] = txid
        self.kept.outdated.add(txid)
        self.kept.fenced |= {(txid, revision) for revision, at in self.db.processed if at in self.db.plans[txid]}

    def holders(self) -> list[str]:
        """Return the sinks and stores that a replay can reach, and that still have rows of erased records."""
        erased = {(txid, *at) for at, txid in self.kept.erased.items() if txid not in self.kept.unreplayable}
        rows = {name: sink.inputs for name, sink in self.written_sinks().items() if not sink.was_retired}
        for name, link in self.db.links.items():
            if link.sink in rows and link.revisable and not self.stores[name].unaudited:
                rows[name] = self.stores[name].rows
        rows["dead letters"] = list(self.db.letters)
        return [name for name in rows if any(row[:3] in erased for row in rows[name])]

    # Dates

    def day_of(self, position: Position) -> int | None:
        is_dated = self.kept.has_event_time and not self.is_malformed(position)
        return event_day(position) if is_dated else day_of(*position)

    def must_backfill(self, txid: int, day: int) -> bool:
        if not self.kept.has_event_time:
            return spans_day(self.records_of(txid), day)
        rows = [at for at in self.records_of(txid) if self.db.committed.get(at)]
        return day in map(event_day, rows)

    def may_backfill(self, txid: int, day: int) -> bool:
        """A dead letter counts by its Kafka timestamp, and ranges never shrink."""
        if not self.kept.has_event_time:
            return super().may_backfill(txid, day)
        plan, letters = self.db.plans[txid], {at for (_, at), row in self.db.processed.items() if not row}
        days = [*map(event_day, plan), *(day_of(*at) for at in plan if at in letters or self.is_malformed(at))]
        # A prepared transaction may have voted before the option was set.
        return txid in self.unfinished() or (bool(days) and min(days) <= day <= max(days))


class KeepingClosingOracle(KeepingOracle, ClosingOracle):
    """Its event time is the column of the periods, which is far from the days of any backfill."""

    def day_of(self, position: Position) -> int | None:
        return None if self.kept.has_event_time else day_of(*position)

    def must_backfill(self, txid: int, day: int) -> bool:
        return not self.kept.has_event_time and super().must_backfill(txid, day)
