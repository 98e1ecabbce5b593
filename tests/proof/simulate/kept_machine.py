"""Schedules with kept records. They have their own machine, so that the other seeds keep their schedules."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule

from tests.proof.simulate.actors import End
from tests.proof.simulate.keeping import CUSTOMERS, KEEP_RECORDS, RETENTIONS
from tests.proof.simulate.machine import PICK, SHAPE, STEPS, Machine, _one
from tests.proof.simulate.openings import Opening

KINDS = st.sampled_from(
    ["task", "kept", "go"] * 5
    + ["cut", "retention", "replay"] * 2
    + "outside beside release late lost backfill".split()
)
OPENINGS = st.sampled_from([Opening.TWO_RUNS, Opening.NOTHING, Opening.HISTORY, Opening.A_RUN])
EVERY = 4


def keeps_records(seed: int) -> bool:
    return seed % EVERY == EVERY - 1


class KeptMachine(Machine):
    @initialize(shape=SHAPE, opening=OPENINGS, pick=PICK, changes=st.booleans(), backed_up=st.booleans())
    def begins(self, shape: str, opening: Opening, pick: int, changes: bool, backed_up: bool) -> None:
        """The opening's transactions await their copy, and one more is kept from the start."""
        super().begins(shape, "few", opening, 0, 3, pick % 4, pick % 7 == 6, "earliest", changes, False)
        self._failed = True
        schedule = self.schedule
        schedule.happens(*self._retention(RETENTIONS[pick % 5 // 4]))
        schedule.run_alone()
        schedule.come_abreast(2 * (pick % 3 == 1))
        if backed_up and not self.world.migrated and not self._specs():
            schedule.restores.back_up(schedule)
        self._failed = False

    @rule(kind=KINDS, pick=PICK, steps=STEPS, end=st.sampled_from(End))
    def happens(self, kind: str, pick: int, steps: int, end: End) -> None:
        self._failed = True
        schedule, world = self.schedule, self.world
        if kind == "retention":
            changes = [self._retention(each) for each in RETENTIONS if each != world.keep_records]
            seconds = int(KEEP_RECORDS.total_seconds()) + 1
            schedule.happens(*_one([(f"{seconds} s pass", partial(schedule.pass_time, seconds))] * 4 + changes, pick))
        elif kind == "kept" and schedule.idle:
            erase = partial(world.erase, _one(list(CUSTOMERS), pick // 5))
            step = _one(
                [world.maintain_kept, erase, partial(world.maintain_kept, 0), erase, world.maintain_kept], pick
            )()
            schedule.start(schedule.idle[0], step, steps * step.stride)
        elif not (kind == "replay" and self._replay(pick, commits=steps % 2 == 1)):
            super().happens(kind, pick, steps, end)
        self._failed = False

    def _retention(self, value: Any) -> tuple[str, Callable[[], None]]:
        return f"keep_records is {value}", partial(setattr, self.world, "keep_records", value)
