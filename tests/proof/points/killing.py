"""Killing: every point of a part is killed, many at once; each pipeline goes on with its own as soon as it can."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from random import Random

from .catalogue import Catalogue, shape_of
from .field import Field
from .points import Point
from .results import Result, Results
from .scenarios import FIRST
from .sidebyside import side_by_side
from .trial import Outcome, Trial

TOGETHER = 2
"""So many points of one role are armed at once for a pipeline: a task has three tries."""
TOGETHER_AT_FIRST = 4
"""The same limit in a pipeline's first run, which cannot be repeated without new servers."""
ATTEMPTS = 6
"""A point that so many trials have missed is given up, and fails the run. One with many routes gets more trials."""
FIRST_FROM = 2
"""A point is armed in a first run after so many misses, once every repeatable scenario that passed it was tried."""
ALONE_FROM = 3
"""From so many trials on, nothing else is armed beside it."""
STALLS = ("PostgresClient.apply", "ledger.steps.reached", "MERGE a version")
"""The steps at which a first run's commit task is suspended, one per trial that arms one of its points alone.

Some points are reached only by a task that another one overtakes during delivery, which seldom happens by chance.
"""

UPSTREAM = frozenset({"begin", "process", "spark worker", "driver"})
"""Who works before a transaction can wait for its turn."""


@dataclass
class Agenda:
    """What is still to be killed; asked by one thread for each pipeline."""

    catalogue: Catalogue
    todo: list[Point]
    random: Random
    attempts: Counter[Point] = field(default_factory=Counter)
    _lock: threading.Lock = field(default_factory=threading.Lock)
    _taken: set[Point] = field(default_factory=set)
    _lines: set[str] = field(default_factory=set)
    """The pipelines that are at work."""
    _used: set[str] = field(default_factory=set)
    """The pipelines that have run on the current servers."""
    _missed: Counter[tuple[Point, str]] = field(default_factory=Counter)
    """{(point, "shape:scenario"): how often nobody came to it there}."""
    _stalled: Counter[Point] = field(default_factory=Counter)

    def take(self, line: str) -> tuple[str, list[Point]] | None:
        """The scenario that a pipeline is to go through next, and the points that are armed there; None if none is."""
        with self._lock:
            self._lines.add(line)
            free = [p for p in self.todo if p not in self._taken]
            free.sort(key=lambda point: not self._needs_first_run(point))
            first = next((p for p in free if self._due(p, line)), None)
            if first is None:
                return None
            by = self._due(first, line)
            scenario = self.random.choices(list(by), weights=list(by.values()))[0]
            points = [first]
            if self.attempts[first] < ALONE_FROM:
                points += self._beside(first, free, line, scenario)
            self._used.add(line)
            self._taken.update(points)
            self.attempts.update(points)
            return scenario, points

    def stall(self, scenario: str, point: Point) -> str | None:
        """Return the step at which to suspend a commit task in the trial that has just taken `point`."""
        if scenario != FIRST or point.role != "commit" or self.attempts[point] <= ALONE_FROM:
            return None
        with self._lock:
            self._stalled[point] += 1
            return STALLS[(self._stalled[point] - 1) % len(STALLS)]

    def give_back(self, outcomes: list[Outcome]) -> None:
        """Those that were not reached go to the end of the line, unless they have been tried often enough."""
        with self._lock:
            for outcome in outcomes:
                point = outcome.point
                self._taken.discard(point)
                self.todo.remove(point)
                if outcome.kill is None:
                    self._missed[point, f"{shape_of(outcome.line)}:{outcome.scenario}"] += 1
                    if self.attempts[point] < self._max_attempts(point):
                        self.todo.append(point)

    def resume(self, earlier: Iterable[Result]) -> None:
        """Count the misses of an interrupted run, so that a point it could not reach beside others is armed alone."""
        for result in earlier:
            if not result.fired:
                self.attempts[result.point] = min(self.attempts[result.point] + 1, ALONE_FROM)
                self._missed[result.point, f"{shape_of(result.line)}:{result.scenario}"] += 1

    def leave(self, line: str) -> None:
        """This pipeline takes nothing any more."""
        with self._lock:
            self._lines.discard(line)

    def start_anew(self, lines: Iterable[str] = ()) -> None:
        """Note that the servers are new, so that every pipeline has its first run ahead of it.

        Without `lines`, the pipeline that asks first would always get a point, however often it has missed it.
        """
        self._used.clear()
        self._lines.update(lines)

    def is_done(self) -> bool:
        return not self.todo

    def can_come(self, line: str) -> bool:
        """Whether anything is left that this pipeline could be asked for, now or when others have given it back."""
        return any(self._scenarios(point, line) for point in list(self.todo))

    def _due(self, point: Point, line: str) -> dict[str, int]:
        """Of this pipeline's scenarios those in which the point was missed least often.

        What a pipeline passes only once in its life it passes nowhere else again, however often it is asked.
        """
        if point.role == "trigger" and any(p.role == "trigger" for p in self._taken):
            # It takes the waits of every pipeline with it, and half a minute to come back.
            return {}
        shapes = {shape_of(other) for other in self._lines}
        keys = [key for key in self._routes(point) if key.partition(":")[0] in shapes]
        least = min((self._missed[point, key] for key in keys), default=0)
        return {
            scenario: count
            for scenario, count in self._scenarios(point, line).items()
            if self._missed[point, f"{shape_of(line)}:{scenario}"] == least
        }

    def _needs_first_run(self, point: Point) -> bool:
        """Whether only a first run passes the point, or one does and the repeatable scenarios have missed it."""
        repeatable = self.catalogue.routes(point, first=False)
        if not repeatable:
            return True
        is_missed = self.attempts[point] >= FIRST_FROM and all(self._missed[point, key] for key in repeatable)
        return is_missed and bool(self.catalogue.routes(point, first=True))

    def _routes(self, point: Point) -> dict[str, int]:
        if not self._needs_first_run(point):
            return self.catalogue.routes(point, first=False)
        # Each further route gets every stall, and then the point's own routes share them.
        untried = sorted(self._stall_routes(point).items())[self._stalled[point] // len(STALLS) :]
        if untried and self.attempts[point] >= ALONE_FROM:
            return dict(untried[:1])
        return self.catalogue.routes(point, first=True)

    def _stall_routes(self, point: Point) -> dict[str, int]:
        """Return the further first runs in which a stall may reach the point, because it adds one repetition."""
        return self.catalogue.near_misses(point) if point.role == "commit" else {}

    def _max_attempts(self, point: Point) -> int:
        repeatable = len(self.catalogue.routes(point, first=False))
        return ATTEMPTS + max(repeatable - FIRST_FROM, 0) + len(STALLS) * len(self._stall_routes(point))

    def _scenarios(self, point: Point, line: str) -> dict[str, int]:
        shape = shape_of(line) + ":"
        if line in self._used and self._needs_first_run(point):
            return {}
        by = self._routes(point)
        return {key.removeprefix(shape): count for key, count in by.items() if key.startswith(shape)}

    def _beside(self, first: Point, free: list[Point], line: str, scenario: str) -> list[Point]:
        """Others that are reached on the same way, each role with as many as it has tries for."""
        of_role, found = Counter([first.role]), []
        together = TOGETHER_AT_FIRST if scenario == FIRST else TOGETHER
        for point in free:
            room = 1 if point.role in ("trigger", "maintenance", "command") else together
            fits = point != first and of_role[point.role] < room and self.attempts[point] < ALONE_FROM
            # Where the job that holds the line up is killed, nobody has to wait.
            if {point.role, *of_role} >= {"trigger"} and UPSTREAM & {point.role, *of_role}:
                fits = False
            # A killed `ratchet release` requests nothing, so no task would reach its point.
            if scenario == "released" and "command" in (first.role, point.role):
                fits = False
            if fits and scenario in self._due(point, line):
                of_role[point.role] += 1
                found.append(point)
        return found


class Killing:
    """Work through an agenda on one set of new servers."""

    def __init__(self, field: Field, agenda: Agenda, results: Results):
        self._field, self.agenda, self._results = field, agenda, results
        self._deadline = float("inf")

    def run(self, tell: Callable[[list[Result]], None], deadline: float) -> None:
        """Kill what is to do, as far as it is begun before `deadline`; each pipeline tells its results as they come."""
        self._deadline = deadline
        self.agenda.start_anew(self._field.victims)
        side_by_side(lambda line: self._work(line, tell), self._field.victims)

    def _work(self, line: str, tell: Callable[[list[Result]], None]) -> None:
        try:
            self._try(line, tell)
        finally:
            self.agenda.leave(line)

    def _try(self, line: str, tell: Callable[[list[Result]], None]) -> None:
        """Trial after trial, until nothing is left for this pipeline, it is not whole, or the time is over."""
        while time.monotonic() < self._deadline and not self.agenda.is_done():
            taken = self.agenda.take(line)
            if taken is None:
                # What others have armed may come back.
                time.sleep(1)
                if not self.agenda.can_come(line):
                    return
                continue
            scenario, points = taken
            stall = self.agenda.stall(scenario, points[0])
            outcomes = Trial(self._field.victims[line], self._field.armoury, scenario, points, stall=stall).run()
            self.agenda.give_back(outcomes)
            tell(self._results.add(outcomes))
            if any(outcome.faults for outcome in outcomes):
                return
