"""The same steps on a pipeline that closes periods between them. Closed rows may change only with a restatement."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any
from unittest.mock import patch

from ratchet import Periods, Pipeline
from ratchet.operate.periods import announcements, closing

from . import specs
from .oracle import Oracle
from .records import Position, Row
from .servers import Servers
from .steps import Operator

HOUR, START, NEVER = timedelta(hours=1), datetime(2024, 1, 1, tzinfo=UTC), datetime.min.replace(tzinfo=UTC)
SUBSTITUTES = {
    "Upsert": "First",
    "Upsert by order": "First",
    "Totals of Upsert": "Totals of First",
    specs.EXPIRING: "Append",
}
"""For the kinds of sink that `close` refuses."""


@dataclass
class PeriodModel:
    cutoff: datetime = NEVER
    closed_until: datetime = NEVER
    cutoffs: dict[int, datetime] = field(default_factory=dict)
    timely: dict[datetime, set[Position]] = field(default_factory=dict)
    """The records that were unplanned when the periods before each time became due."""
    requested: set[int] = field(default_factory=set)
    admitting: set[tuple[int, int]] = field(default_factory=set)
    """The revisions that load late records."""
    rows: set[tuple[str, Row]] = field(default_factory=set)
    last_event: int = 0


class ClosingOracle(Oracle):
    @property
    def periods(self) -> PeriodModel:
        """It is part of the database, so that it is restored and dropped with it."""
        return vars(self.db).setdefault("periods", PeriodModel())

    def time_of(self, position: Position) -> datetime:
        return START + HOUR * (position[1] + Random(str(position)).randint(-3, 3))

    def plan(self) -> None:
        super().plan()
        self.periods.cutoffs[len(self.db.plans)] = self.periods.cutoff

    def commit(self, txid: int, revision: int, is_release: bool) -> None:
        if (txid, revision) in self.periods.admitting and (is_release or not self.repairs(txid)):
            assert txid in self.periods.requested, f"nobody released the late records of transaction {txid}"
            self.periods.cutoffs[txid] = NEVER
        for position in self.db.plans[txid]:
            # A late release leaves the other dead letters alone.
            if (revision, position) not in self.db.processed or self.time_of(position) < self.periods.cutoffs[txid]:
                self.db.processed[revision, position] = None
        super().commit(txid, revision, is_release)


class ClosingOperator(Operator):
    def __init__(self, servers: Servers, salt: int = 0, dry_runs: bool = False):
        super().__init__(servers, salt, dry_runs)
        self.oracle, self._random, build = ClosingOracle(salt), Random(salt), specs.pipeline
        self.enter_context(patch.object(specs, "pipeline", lambda *arguments: _with_periods(build(*arguments))))

    def _declare_sink(self, kind: str, *arguments: Any, **options: Any) -> str:
        return super()._declare_sink(SUBSTITUTES.get(kind, kind), *arguments, **options)

    def _produce(self, counts: tuple[int, ...]) -> None:
        self._close()
        super()._produce(counts)
        if self._random.random() < 0.3:
            self._close()

    def _close(self) -> None:
        self._check_closed_rows()
        model, now = self.oracle.periods, START + HOUR * max(self.db.produced)
        model.timely.setdefault(now, set(self.oracle.unplanned()))
        is_idle = self.progress.head and not (self.oracle.unplanned() or self.awaited() or self._detached_direct())
        with self._refusal(False):
            state = closing.advance(self.ledger, self.spec, self.kafka_offsets, now)
            if event := announcements.pending(self.ledger, self.spec.name):
                announcements.confirm(self.ledger, self.spec.name, event["event_id"])
        assert not (is_idle and self.progress.head == len(self.db.plans) and state.closing_until), "closing is stuck"
        model.closed_until = state.closed_until or NEVER
        model.cutoff = state.closing_until if state.after_txid else model.closed_until
        assert model.timely.get(model.cutoff, set()).isdisjoint(self.oracle.unplanned()), "timely records became late"

    def release(self, txid: int, then: str = "run", late: bool = False) -> bool:
        has_late = self.query("select 1 from ratchet.dead_letters where txid = %s and error ^@ 'late'", txid)
        if not (late or (has_late and self._random.random() < 0.7)):
            return super().release(txid, then)
        preview = self._ask_release(txid, may_refuse=True, late=True)
        self.oracle.periods.requested.add(txid)
        self.trace.append("#   with --late")
        is_first = not self.db.requests
        is_revised = self._revise(txid, True, then, preview)
        assert not (is_first and is_revised) or self.oracle.periods.cutoffs[txid] == NEVER, "late records remain"
        return is_revised

    def _process(self, begun: Any) -> None:
        model, key = self.oracle.periods, (begun.claim.txid, begun.claim.revision)
        (row,) = self.query("select cutoff from ratchet.transactions where txid = %s and revision = %s", *key)
        if row["cutoff"] is None and model.cutoffs.get(key[0], NEVER) != NEVER:
            model.admitting.add(key)
        super()._process(begun)

    def auto_prune(self) -> bool:
        # Pruning waits until a closing has reported the skipped rows.
        return not any(link.skipped for link in self.db.links.values()) and super().auto_prune()

    def compare(self) -> None:
        super().compare()
        self._check_closed_rows()

    def _check_closed_rows(self) -> None:
        self.observe()
        model = self.oracle.periods
        rows = {
            (name, row)
            for name, sink in self.db.sinks.items()
            for row in (sink.inputs if sink.kind == "Accumulate" else sink.rows())
            if row.offset is not None
        }
        events = self.query("select * from ratchet.period_events where kind <> 'close' and id > %s", model.last_event)
        for name, row in rows ^ model.rows:
            if (time := self.oracle.time_of((row.partition, row.offset))) < model.closed_until:
                is_restated = any((each["from_time"] or NEVER) <= time < each["until_time"] for each in events)
                assert is_restated, f"{row} of {name} changed in a closed period without a restatement"
                self.compared["restatements"] += 1
        model.rows, model.last_event = rows, max([model.last_event, *(each["id"] for each in events)])


def _with_periods(spec: Pipeline) -> Pipeline:
    columns = f"{spec.source.value.columns}, at timestamp not null from _timestamp"
    value = spec.source.value.model_copy(update={"columns": columns})
    source = spec.source.model_copy(update={"value": value})
    return spec.model_copy(update={"source": source, "close": Periods("at", every=HOUR, lateness=timedelta(0))})
