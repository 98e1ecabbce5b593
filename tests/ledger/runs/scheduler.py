"""A model of Airflow that runs a pipeline's tasks one step at a time, with the real ledger code."""

from dataclasses import dataclass, field, replace
from itertools import count

from ratchet.features.attempts import cast_vote, take_try
from ratchet.features.commits import commit
from ratchet.ledger import announcements, requests
from ratchet.ledger.requests import Request
from ratchet.ledger.work import Run, SliceWork
from ratchet.planning.begin_result import Begun, Skipped
from ratchet.planning.follow_up_runs import wants_another_run
from ratchet.protocol import claims
from ratchet.protocol.commit import Waits
from ratchet.runs import target
from ratchet.runs.outcome import finish
from ratchet.runs.runner import Runner
from ratchet.runs.target import Promise
from tests.ledger.staging import rows_of, vote_of, write_all


@dataclass
class DagRun:
    run: Run
    promise: Promise
    state: str = "queued"
    steps: object = None
    wanted: dict = field(default_factory=dict)
    """Kafka's high watermarks at its start."""
    lines: tuple = ()
    """Its note."""


class Scheduler:
    def __init__(self, ledger, spec, log, max_active_runs):
        self.ledger, self.spec, self.log, self._limit = ledger, spec, log, max_active_runs
        self.runs, self.announced, self._numbers = [], set(), count(1)

    def trigger(self, promise=Promise.LOADED):
        self.runs.append(DagRun(Run(self.spec.name, f"run_{next(self._numbers)}"), promise))
        return self.runs[-1]

    def running(self):
        """Start queued runs in order while there is room, and return the active ones."""
        for each in self.runs:
            if each.state == "queued" and sum(run.state == "running" for run in self.runs) < self._limit:
                each.state, each.steps, each.wanted = "running", self._tasks(each), self.log.stable | self.log.end
        return [each for each in self.runs if each.state == "running"]

    def step(self, run):
        next(run.steps, None)

    def run_all(self, rounds=200):
        for _ in range(rounds):
            for run in self.running():
                self.step(run)
        return [each.state for each in self.runs if each.promise is not Promise.NONE]

    def fail(self, run):
        """Stop a run between any two steps, as marking it failed does. Only its settle task still runs."""
        self._settle(run, "a user has marked it as failed")

    def announce(self, sender):
        with self.ledger.begin() as conn:
            return {each.txid for each in announcements.take(conn, self.spec.name, sender)}

    def confirm(self, sender):
        with self.ledger.begin() as conn:
            announcements.confirm(conn, self.spec.name, sender)

    def offsets(self, *arguments):
        return replace(self.log.offsets(*arguments), end=self.log.stable | self.log.end)

    def is_active(self, _, run_id):
        return any(each.run.run_id == run_id and each.state == "running" for each in self.runs)

    def start_another(self):
        is_wanted = wants_another_run(self.ledger, self.spec, self.offsets, self.is_active)
        if is_wanted and not any(each.state == "queued" for each in self.runs):
            self.trigger(Promise.NONE)

    def _tasks(self, run):
        runner = Runner(self.ledger, self.spec, run.run, self.offsets, self.is_active, promise=run.promise)
        begun = runner.begin(drains=run.promise is Promise.NONE)
        self.start_another()
        if isinstance(begun, Skipped):
            run.state = "success"
            return
        yield
        if isinstance(begun, Begun):
            self._process(begun)
            yield
            while isinstance(commit(self.ledger, self.spec, begun.claim), Waits):
                yield
            if run.promise is not Promise.NONE and not runner.request():
                target.store_if_voided(self.ledger, self.spec, run.run)
            yield
        if runner.request():
            yield from self._reach_target(runner)
        events = self.announce(run.run.run_id)
        yield
        self.announced |= events
        yield
        self.confirm(run.run.run_id)
        self._settle(run, None)

    def _reach_target(self, runner):
        idle_at = None
        while True:
            if wait := target.next_wait(self.ledger, self.spec, runner.run, self.is_active, idle_at):
                idle_at = None if wait.awaited else wait.position
                if wait.starts_run:
                    self.start_another()
            elif not target.has_work(self.ledger, self.spec, runner.run) or runner.work(self._process, None) is None:
                break
            yield
        if runner.promise is Promise.UNLESS_PAUSED:
            target.excuse_if_paused(self.ledger, self.spec, runner.run)

    def _process(self, begun):
        """An adopted transaction may have voted already."""
        for part in begun.slices:
            if isinstance(work := take_try(self.ledger, self.spec, begun.claim, part.number), SliceWork):
                sinks = write_all(self.ledger, self.spec, work, rows_of(self.spec, work))
                cast_vote(self.ledger, self.spec, work.token, vote_of(self.spec, work, sinks))

    def _settle(self, run, failure):
        with self.ledger.begin() as conn:
            request: Request | None = requests.of_run(conn, self.spec.name, run.run)
            has_begun = claims.binding_of(conn, run.run) is not None
        run.state = "failed" if failure else "success"
        if request:
            outcome = finish(self.ledger, self.spec, run.run, request, failure)
            run.state, run.lines = "success" if outcome.succeeded else "failed", outcome.lines
        elif has_begun:
            claims.settle(self.ledger, self.spec, run.run, succeeded=not failure, reason=failure)
        if run.state == "success":
            self.start_another()
