"""Schedules with `of=`, `routes=` and `close=`. A separate machine leaves the other seeds unchanged."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule

from ratchet.ledger.connection import Ledger
from ratchet.operate.periods import announcements, closing
from ratchet.operate.replays import release
from ratchet.spec.pipeline import DEAD_LETTERS
from tests.proof.simulate.actors import FOREVER, End
from tests.proof.simulate.days import LATE
from tests.proof.simulate.kept_machine import EVERY, OPENINGS
from tests.proof.simulate.machine import ABREAST, PICK, STEPS, Machine, _one
from tests.proof.simulate.period_watch import PeriodWatch
from tests.proof.simulate.shapes import NAME, OPTION_SHAPES
from tests.proof.simulate.world import Step

KINDS = st.sampled_from(
    ["task", "close", "go"] * 5
    + ["cut", "day", "replay", "release"] * 2
    + "outside topics beside late lost backfill".split()
)


def machine_with_options(seed: int) -> type[Machine] | None:
    """Select every fourth seed. These take the shapes in turn, because Hypothesis can miss one in a small batch."""
    shape = _one(list(OPTION_SHAPES), seed // EVERY)
    return None if seed % EVERY else type("OptionMachine", (OptionMachine,), {"shape": shape})


class OptionMachine(Machine):
    shape: str
    periods: PeriodWatch | None = None
    _attempts = 0

    @initialize(opening=OPENINGS, abreast=ABREAST, pick=PICK, backed_up=st.booleans())
    def begins(self, opening, abreast: int, pick: int, backed_up: bool) -> None:
        super().begins(self.shape, "few", opening, 0, 3, pick % 4, pick % 7 == 6, "earliest", False, False)
        self._failed = True
        schedule = self.schedule
        if self.world.spec.close:
            self.periods = self.theatre.watch.periods = PeriodWatch(self.world.logs, self.theatre.counted)
            schedule.happens("a day is due", self.periods.end_day)
        schedule.run_alone()
        if self.periods and pick % 3 < 2:
            # Start with a closed day, and records that are late for it.
            self._complete(self._close)
            self.world.logs.come(1, 4)
            schedule.run_alone()
        schedule.come_abreast(abreast)
        if self.periods:
            schedule.happens("a day is due", self.periods.end_day)
            if pick % 4 < 2 and (releases := self._releases()):
                self._complete(releases[0])
        if backed_up:
            schedule.restores.back_up(schedule)
        if pick % 2:
            # A replay changes rows only with other code.
            schedule.happens("the code is two from here on", partial(setattr, self.world, "version", "two"))
        self._failed = False

    @rule(kind=KINDS, pick=PICK, steps=STEPS, end=st.sampled_from(End))
    def happens(self, kind: str, pick: int, steps: int, end: End) -> None:
        self._failed = True
        schedule = self.schedule
        if kind == "close" and self.periods and schedule.idle:
            step = self._close()
            schedule.start(schedule.idle[0], step, steps * step.stride)
        elif kind == "day" and self.periods:
            schedule.happens("a day is due", self.periods.end_day)
        elif not (kind == "replay" and self._replay(pick, commits=steps % 2 == 1)):
            super().happens("topics" if kind == "day" else kind, pick, steps, end)
        self._failed = False

    def teardown(self) -> None:
        super().teardown()
        if self.periods and not self._failed:
            # The first pass may only finish a closing that was under way.
            for _ in range(2):
                self.schedule.start(self.schedule.idle[0], self._close(), FOREVER)
            self.periods.check_finished(self.schedule.look())

    def _close(self) -> Step:
        """Return a run of the periods DAG. Airflow ignores the events of a run that a later one has overtaken."""
        self._attempts += 1
        attempt, spec, offsets = self._attempts, self.world.spec, self.world.offsets
        now, sent = self.periods.now, self.periods.announcements

        def job(ledger: Ledger) -> object:
            closing.advance(ledger, spec, offsets, now)
            extra = announcements.pending(ledger, NAME, sent[-1] if sent else None)
            if extra and attempt == self._attempts:
                sent.append(extra)
                announcements.confirm(ledger, NAME, extra["event_id"], extra["event_uid"])
            return extra

        return Step(f"closing periods at {now}", job, stride=2)

    def _releases(self) -> list[Callable[[], Step]]:
        late = {txid for *_, txid, error in self.theatre.watch.last.contents[DEAD_LETTERS] if error == LATE}
        return [partial(self._release_late, txid) for txid in sorted(late)] * 3 + super()._releases()

    def _release_late(self, txid: int) -> Step:
        self.periods.released.add(txid)
        arguments = self.world.spec, txid, txid, "", "a person said so", "a person"
        return Step(f"a person: release --late {txid}", lambda ledger: release.ask(ledger, *arguments, late=True))

    def _topics(self) -> list[tuple[str, Callable[[], None]]]:
        """A route's topic may be created late, with records, but is never removed."""
        logs = self.world.logs

        def create(topic: str) -> None:
            logs.come(logs.places(topic)[0], 3)
            logs.name(topic)

        return [(f"topic {each} is created", partial(create, each)) for each in logs.topics if each not in logs.named]
