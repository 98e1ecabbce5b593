"""Conformance suites for `Custom` and `TwoPhase` classes.

A suite plays a short history of commits against new, empty targets. It stops each call before every line of the
class's code, in a forked process. That process is then killed, or continued after another has made later commits.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from functools import partial
from itertools import count
from typing import Any, cast
from uuid import uuid4

from ratchet.destinations.custom import Custom, TwoPhase
from ratchet.destinations.custom.config import UserClassConfig
from ratchet.destinations.port import Mark, Owner
from ratchet.errors import RatchetError
from ratchet.sinks.port import Sink
from ratchet.spark.servers import Servers
from ratchet.spec.parts import DeclaredSink
from ratchet.testing.conformance.history import history_of
from ratchet.testing.conformance.processes import Child, interrupted
from ratchet.testing.conformance.stores import CustomStore, Read, Store, TwoPhaseStore
from ratchet.values.endpoint import Endpoint

NewStore = Callable[[], Store]


def check_custom(
    sink: DeclaredSink,
    read: Callable[[str], Iterable[Mapping[str, Any]]],
    endpoints: Mapping[str, Endpoint] | None = None,
) -> None:
    """Test the class of a sink's `Custom` destination against repeated, concurrent and late calls and crashes.

    Args:
        sink: The sink as the spec declares it. The suite writes to some hundred targets whose names start with the
            declared one, and leaves them behind, so use a scratch store.
        read: Returns the rows that readers see in a target, as dicts with the sink's columns in Python's types.
        endpoints: The destination's connection, by ID.

    Raises:
        AssertionError: The class breaks its contract. The message describes the scenario, with file and line.
    """
    new = _factory(CustomStore, Custom, sink, read, endpoints)
    steps = _check_sequence(new())
    cast(CustomStore, new()).rebuild()
    _check_interruptions(new, steps)
    store = cast(CustomStore, new())
    store.advance(0)
    store.fail_while_reading()


def check_two_phase(
    sink: DeclaredSink,
    read: Callable[[str], Iterable[Mapping[str, Any]]],
    endpoints: Mapping[str, Endpoint] | None = None,
) -> None:
    """Like `check_custom`, for an Append's `TwoPhase`. Each commit also has an attempt that must be aborted."""
    new = _factory(TwoPhaseStore, TwoPhase, sink, read, endpoints)
    steps = _check_sequence(new())
    store = cast(TwoPhaseStore, new())
    store.advance(0)
    store.lose_prepared_work()
    _check_interruptions(new, steps)
    _check_attempts(cast("Callable[[], TwoPhaseStore]", new))


def _factory(
    store: type[Store],
    kind: type[UserClassConfig],
    sink: DeclaredSink,
    read: Read,
    endpoints: Mapping[str, Endpoint] | None,
) -> NewStore:
    configs = [each for each in sink.destinations if isinstance(each, kind)]
    if len(configs) != 1:
        raise ValueError(f"Sink {sink.name!r} has {len(configs)} destinations of type {kind.__name__}. Declare one.")
    (config,), working = configs, cast(Sink, sink).working
    if config.connection and config.connection not in (endpoints or {}):
        raise ValueError(f"{config.address} needs connection {config.connection!r}. Add it to endpoints.")
    owner = Owner(
        "conformance", sink.name, working.declared, added=working.sent, key=working.key_columns, direct=sink.is_direct
    )
    by, history = Servers({}, endpoints or {}).resolve(config), history_of(owner, revisable=config.revisable)
    targets = (f"{config.target}_{uuid4().hex[:8]}" for _ in count())
    return lambda: store(config.model_copy(update={"target": next(targets)}), owner, by, history, read)


def _check_interruptions(new: NewStore, steps: int) -> None:
    for index in range(steps):
        for crash in (True, False):
            for line in count(1):
                if not _check_interruption(new(), index, line, crash=crash):
                    break


def _check_sequence(store: Store) -> int:
    """Make each commit, and then repeat all calls so far. Return the length of the history."""
    store.expect(-1, "in a new target")
    for index, step in enumerate(store.history):
        try:
            if index:
                store.apply(index, Mark(step.to.step - 1, 1))
                store.expect(index - 1, f"after {step} with the wrong token in `at`")
            store.advance(index)
            store.expect(index, f"after {step}")
            for earlier in range(index, -1, -1):
                store.apply(earlier, store.history[earlier - 1].to if earlier else None)
                store.expect(index, f"after {step} and a repeated call for {store.history[earlier]}")
        except RatchetError as error:
            raise AssertionError(f"in a call for {step}, or a repeated one after it: {error}") from error
    return len(store.history)


def _check_interruption(store: Store, index: int, line: int, *, crash: bool) -> bool:
    """Interrupt one commit before a line. Return False if the call has fewer lines."""
    step, last = store.history[index], len(store.history) - 1
    store.advance(index - 1)
    with closing(Child(partial(store.apply, index, store.history[index - 1].to if index else None), line)) as child:
        if not child.place:
            if line == 1:
                raise AssertionError(f"{step} ran no line of the class's package, so the suite cannot interrupt it")
            return False
        if crash:
            scenario = f"after a crash in {step} at {child.place}, and a retry"
            child.kill()
            last = store.retry(index, line, scenario)
        else:
            scenario = f"after {step} was suspended at {child.place} while another process made the later commits"
            interrupted(child, partial(store.advance, last), store.patience, scenario)
    store.advance(last, scenario)
    store.expect(last, scenario)
    return True


def _check_attempts(new: Callable[[], TwoPhaseStore]) -> None:
    """Kill an attempt, and the process that aborts it, before each line."""
    for action in (TwoPhaseStore.prepare_orphan, TwoPhaseStore.abort_orphan):
        for line in count(1):
            store = new()
            store.advance(0)
            if action is TwoPhaseStore.abort_orphan:
                store.prepare_orphan()
            with closing(Child(partial(action, store), line)) as child:
                child.kill()
            scenario = f"after a crash at {child.place or 'the end of a call'}"
            store.advance(1, scenario)
            store.expect(1, scenario)
            if not child.place:
                break
    store = new()
    store.advance(0)
    store.prepare_in_other_processes(1)
    store.advance(1, "after the processes that prepared the rows have ended")
    store.expect(1, "after the processes that prepared the rows have ended")
