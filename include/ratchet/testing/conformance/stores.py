"""One target of a class under test, driven as ratchet drives it."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from time import monotonic, sleep
from typing import Any

import pyarrow as pa

from ratchet.destinations.custom.arguments import Delivery
from ratchet.destinations.custom.config import UserClassConfig
from ratchet.destinations.custom.instance import MOVE_RESULTS, Instance
from ratchet.destinations.custom.two_phase import TwoPhasePublisher, pre_commit, scope_of
from ratchet.destinations.direct import Staged
from ratchet.destinations.port import Mark, Owner
from ratchet.errors import DestinationUnreachable, LedgerUnreachable, RatchetError
from ratchet.ledger.writers import new_number
from ratchet.sinks.staging import Attempt
from ratchet.testing.conformance.history import Step
from ratchet.testing.conformance.processes import HANG_SECONDS, Child, Tracing
from ratchet.values.own_code import package_of

Read = Callable[[str], Iterable[Mapping[str, Any]]]
_LEAST_PATIENCE = 0.05


class Store(ABC):
    """A target and the history that it is to receive. Every call constructs the class again, as a new task would."""

    def __init__(self, config: UserClassConfig, owner: Owner, by: str, history: Sequence[Step], read: Read):
        self.history, self._read = history, read
        self._config, self._owner, self._by = config, owner, by
        self.patience = _LEAST_PATIENCE
        """The time after which the remaining commits are taken to be waiting for a lock."""

    @abstractmethod
    def apply(self, index: int, at: Mark | None) -> None:
        """Make one call for a step, whatever the marker is."""

    def advance(self, last: int, scenario: str = "in a normal commit") -> None:
        """Read the marker and make the next commit, until the step with index `last` is done."""
        deadline = monotonic() + HANG_SECONDS / 2
        try:
            while (index := self._position(scenario)) < last:
                started = monotonic()
                try:
                    self.apply(index + 1, self.history[index].to if index >= 0 else None)
                except DestinationUnreachable:
                    # The store may not have released the locks of a suspended or killed process yet.
                    if started > deadline:
                        raise
                    sleep(_LEAST_PATIENCE)
                    continue
                self.patience = max(self.patience, 2 * len(self.history) * (monotonic() - started))
                if self._position(scenario) <= index:
                    raise AssertionError(f"{scenario}: {self.history[index + 1]} did not move the commit marker")
            self._tidy(last, scenario)
        except RatchetError as error:
            raise AssertionError(f"{scenario}: {error}") from error

    def retry(self, index: int, variant: int, scenario: str) -> int:
        """Finish a step after a crash, and return the index of the step that the target must now be at."""
        self.advance(index, scenario)
        return index

    def expect(self, index: int, scenario: str) -> None:
        """Check that the marker and the rows are those after a step. Index -1 stands for an empty target."""
        if (position := self._position(scenario)) != index:
            found, wanted = (self.history[each].to if each >= 0 else None for each in (position, index))
            raise AssertionError(f"{scenario}: the commit marker is {found}, but should be {wanted}")
        names, state = [column.name for column in self._owner.fields], self.history[index].state if index >= 0 else ()
        missing, surplus = [row.select(names).to_pylist()[0] for row in state], list[object]()
        for row in self._read(self._config.target):
            values = {name: row.get(name, "(missing)") for name in names}
            missing.remove(values) if values in missing else surplus.append(values)
        if missing or surplus:
            raise AssertionError(f"{scenario}: the target lacks the rows {missing}, and should not have {surplus}")

    def _tidy(self, last: int, scenario: str) -> None:  # noqa: B027
        """Do what maintenance would after the commits up to `last`."""

    def _position(self, scenario: str) -> int:
        with self._instance() as instance:
            mark = instance.mark()
        marks = [None, *(step.to for step in self.history)]
        if mark not in marks:
            raise AssertionError(f"{scenario}: mark() returns {mark!r}, which no call has stored")
        return marks.index(mark) - 1

    def _instance(self) -> closing[Instance]:
        return closing(Instance(self._config, self._owner, self._by))

    @contextmanager
    def _traced(self) -> Generator[Instance]:
        """Yield a constructed instance, whose further lines can be interrupted."""
        with self._instance() as instance:
            instance.mark()
            Tracing.package = package_of(self._config.name)
            try:
                yield instance
            finally:
                Tracing.package = None


class CustomStore(Store):
    """A target of a `Custom` class."""

    def apply(self, index: int, at: Mark | None) -> None:
        self._apply(self.history[index], at, iter(self.history[index].batches))

    def retry(self, index: int, variant: int, scenario: str) -> int:
        """Send the rows in another order and in one batch. Every other variant adds a keyed sink's later commits."""
        last = len(self.history) - 1 if self._owner.key and variant % 2 else index
        if index and self._position(scenario) < index:
            key = [column.name for column in self._owner.key]
            rows = [row for step in self.history[index : last + 1] for row in step.batches]
            latest = {repr(row.select(key).to_pylist() if key else number): row for number, row in enumerate(rows)}
            merged = pa.Table.from_batches([*latest.values()][::-1]).combine_chunks().to_batches() if rows else []
            # If it fails, `advance` repeats the call and reports the error.
            with suppress(RatchetError):
                self._apply(self.history[last], self.history[index - 1].to, iter(merged))
        return super().retry(last, variant, scenario)

    def rebuild(self) -> None:
        """Check that an empty target takes all rows in its first call, as for `attach --anew`."""
        scenario, last = "after a rebuild, whose call has at=None and all rows", self.history[-1]
        try:
            self._apply(last, None, iter(last.state))
        except RatchetError as error:
            raise AssertionError(f"{scenario}: {error}") from error
        self.expect(len(self.history) - 1, scenario)

    def fail_while_reading(self) -> None:
        """Check that the marker stays if the first commit's rows cannot be read to their end."""

        def batches() -> Iterator[pa.RecordBatch]:
            yield from self.history[1].batches
            raise LedgerUnreachable

        scenario = "after reading the rows has failed"
        with suppress(LedgerUnreachable):
            self._apply(self.history[1], self.history[0].to, batches())
        if self._position(scenario):
            raise AssertionError(f"{scenario}: the commit marker has moved. Move it only after the last row")
        self.advance(1, scenario)
        self.expect(1, f"{scenario}, and a retry")

    def _apply(self, step: Step, at: Mark | None, batches: Iterator[pa.RecordBatch]) -> None:
        with self._traced() as instance:
            delivery = Delivery(step.txid, step.replaces, instance.streamed(batches))
            instance.call("apply", at, step.to, delivery, returns=MOVE_RESULTS)


class TwoPhaseStore(Store):
    """A target of a `TwoPhase` class. All commits are prepared after the start, as if they were in flight together."""

    _staged: dict[int, Staged] | None = None

    def apply(self, index: int, at: Mark | None) -> None:
        step = self.history[index]
        staged = self._prepared()[index] if index else Staged(0, 0, (), 0, False)
        with self._traced() as instance:
            TwoPhasePublisher(instance).call_commit(at, step.to, staged)

    def prepare_orphan(self) -> None:
        """Prepare rows in an attempt of the first commit that no vote names."""
        self._prepare(1, self.history[1].batches)

    def abort_orphan(self) -> None:
        """Abort the attempts of the first commit that no vote names."""
        voted = "".join(self._prepared()[1].manifests)
        with self._instance() as instance:
            pending = TwoPhasePublisher(instance).pending()
        with self._traced() as instance:
            for attempt, handle in pending.items():
                if attempt.epoch == 1 and str(attempt) not in voted:
                    instance.call("abort", handle)
                    instance.call("abort", handle)

    def lose_prepared_work(self) -> None:
        """Check that the first commit fails if its work has disappeared."""
        scenario = "after a commit whose prepared work was lost"
        with self._instance() as instance:
            for attempt, handle in TwoPhasePublisher(instance).pending().items():
                if attempt.epoch == 1:
                    instance.call("abort", handle)
        with suppress(RatchetError):
            self.apply(1, self.history[0].to)
        if self._position(scenario):
            self.expect(1, f"{scenario} (raise an error for a handle that is neither pending nor published)")

    def prepare_in_other_processes(self, index: int) -> None:
        """Prepare a commit again, in processes that are then killed."""
        manifests: list[str] = []
        for batch in self.history[index].batches:
            with closing(Child(partial(self._prepare, index, [batch]))) as child:
                child.wait("in an attempt")
                manifests.append(child.result)
        self._prepared()[index] = self._staged_as(index, manifests)

    def _tidy(self, last: int, scenario: str) -> None:
        if last < 0:
            return
        prepared = self._prepared()
        with self._instance() as instance:
            publisher = TwoPhasePublisher(instance)
            for index in range(last + 1, len(self.history)):
                publisher.check(prepared[index])
            publisher.sweep(lambda epochs: {(txid, epoch) for txid, epoch in epochs if epoch <= last})
            if left := [attempt for attempt in publisher.pending() if attempt.epoch <= last]:
                raise AssertionError(f"{scenario}: pending() still lists {left[0]} after its commit or abort")

    def _prepared(self) -> dict[int, Staged]:
        if self._staged is None:
            self._staged = {}
            for index, step in enumerate(self.history[1:], 1):
                self._staged[index] = self._staged_as(index, [self._prepare(index, [batch]) for batch in step.batches])
                if step.batches:
                    self._prepare(index, step.batches)
        return self._staged

    def _staged_as(self, index: int, manifests: Sequence[str]) -> Staged:
        step = self.history[index]
        return Staged(step.txid, 0, tuple(manifests), len(step.batches), step.replaces)

    def _prepare(self, index: int, batches: Sequence[pa.RecordBatch]) -> str:
        """Run an attempt, whose epoch is the step's index, and return its manifest."""
        with self._traced() as instance:
            attempt = Attempt(self.history[index].txid, index, new_number(), scope_of(instance))
            instance.call("begin", attempt)
            for batch in batches:
                instance.call("write", batch)
            return pre_commit(instance, attempt)
