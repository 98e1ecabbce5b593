"""The Hypothesis state machine, and one seeded sequence of it."""

from __future__ import annotations

import traceback
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random
from typing import TypeVar

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, get_state_machine_test, initialize, invariant, rule
from structlog.testing import capture_logs

from ratchet.errors import RatchetError

from .choices import INTERRUPTIBLE, STEPS, destinations_for, preparations
from .keeping import KeepingClosingOperator, KeepingOperator, KeepingRoutedOperator
from .kept_choices import KEPT_STEPS
from .kept_oracle import FOREVER, OFF, YEAR
from .options import ROUTE_STEPS, LocalClosingOperator, StartingOperator, TotalsOperator
from .periods import ClosingOperator
from .recommendations import check_recommendations, status_text
from .routed import RoutedOperator
from .servers import Servers
from .specs import COMMITTERS, DIRECT, SINKS
from .steps import Operator

T = TypeVar("T")
APPLIED, NO_EFFECT, REFUSED = OUTCOMES = ("took effect", "no effect", "refused")
VERIFY_EVERY = 6
"""`verify` takes longer than an average step, and its false reports usually persist."""


@dataclass
class Result:
    seed: int
    trace: list[str] = field(default_factory=list)
    """The steps as Python calls, with their outcomes in comments."""
    outcomes: Counter[tuple[str, str]] = field(default_factory=Counter)
    compared: Counter[str] = field(default_factory=Counter)
    failure: str | None = None

    def __str__(self) -> str:
        return "\n".join([f"Sequence {self.seed}:", *self.trace, self.failure or "passed"])


def perform(operator: Operator, step: str, *arguments: object) -> str:
    """Take one step, compare everything with the oracle, and return the outcome."""
    operator.trace.append(f"perform(operator, {', '.join(map(repr, (step, *arguments)))})")
    try:
        outcome = NO_EFFECT if getattr(operator, step)(*arguments) is False else APPLIED
    except RatchetError as error:
        outcome = REFUSED
        operator.trace.append(f"#   {error.code}: {error}")
        check_recommendations(operator, str(error))
    operator.observe()
    operator.compare()
    operator.compare_gaps()
    operator.compare_drift()
    if operator.dry_runs and outcome != NO_EFFECT:
        check_recommendations(operator, status_text(operator))
    return outcome


def _weighted(data: st.DataObject, options: Sequence[tuple[float, T]]) -> T:
    indexes = [index for index, (weight, _) in enumerate(options) for _ in range(round(10 * weight))]
    return options[data.draw(st.sampled_from(indexes))][1]


class Operations(RuleBasedStateMachine):
    """All steps share one rule, because Hypothesis cannot weight rules by state."""

    def __init__(self, operator: Operator, outcomes: Counter[tuple[str, str]], first: tuple[str, str] | None):
        super().__init__()
        self.operator, self.outcomes, self.first = operator, outcomes, first
        self.previous = "recover"
        self.steps = KEPT_STEPS if isinstance(operator, KeepingOperator) else STEPS
        if isinstance(operator, StartingOperator):
            self.steps = ROUTE_STEPS

    @initialize(data=st.data())
    def deploy(self, data: st.DataObject) -> None:
        sinks: list[tuple[str, str | None]] = [self.first] if self.first else []
        for _ in range(data.draw(st.sampled_from((1, 2, 2))) - len(sinks)):
            kind = data.draw(st.sampled_from([*SINKS, "Append", DIRECT, DIRECT]))
            unused = [each for each in destinations_for(self.operator, kind) if each not in dict(sinks).values()]
            sinks.append((kind, data.draw(st.sampled_from(unused or [None]))))
        committers = [(4, None), *((3 if revisable else 1, name) for name, revisable in COMMITTERS.items())]
        perform(self.operator, "deploy", sinks, None if sinks[0][0] == DIRECT else _weighted(data, committers))
        if self.steps is KEPT_STEPS:
            perform(self.operator, "keep_records", data.draw(st.sampled_from((FOREVER, YEAR, OFF))))
        # Swarm testing: each sequence favors some steps and neglects others.
        self.emphasis = {step: data.draw(st.sampled_from((0.3, 1, 1, 2))) for step in self.steps}

    @rule(data=st.data())
    def step(self, data: st.DataObject) -> None:
        calls = {step: list(options(self.operator)) for step, options in self.steps.items()}
        weights = {step: max((weight for weight, _ in calls[step]), default=0) for step in calls}
        weights["interrupt"] *= 2.5
        # A repeated step rarely reaches a new state.
        weights[self.previous] *= 0.3
        step = self.previous = _weighted(
            data, [(weight * self.emphasis[step], step) for step, weight in weights.items()]
        )
        arguments = _weighted(data, calls[step])
        if step == "interrupt":
            arguments = *(data.draw(st.sampled_from(each)) for each in INTERRUPTIBLE[arguments[0]]), *arguments
        for each in preparations(self.operator, step, arguments):
            perform(self.operator, *each)
        self.outcomes[step, perform(self.operator, step, *arguments)] += 1

    @invariant()
    def verify_is_clean(self) -> None:
        if self.outcomes.total() % VERIFY_EVERY == 3:
            self.operator.check_verify()


def keeps_records(seed: int) -> bool:
    """Select every third hundred of seeds, starting at 200."""
    return seed // 100 % 3 == 2


def has_options(seed: int) -> bool:
    """Select every third hundred of seeds, starting at 100."""
    return seed // 100 % 3 == 1


def run_sequence(servers: Servers, steps: int, seed: int, first: tuple[str, str] | None = None) -> Result:
    """Run that many generated steps, and then a recovery. The same seed and kinds of server give the same steps.

    `first` gives the kinds of the first sink and its destination.

    Hypothesis draws from seeded bytes. Its own search would spend many of these expensive examples on near-duplicates,
    and could not repeat one of them without those before it.
    """
    dry_runs = seed % 4 != 3
    kind = {0: ClosingOperator, 4: RoutedOperator}.get(seed % 5, Operator)
    if keeps_records(seed):
        kind = {0: KeepingClosingOperator, 4: KeepingRoutedOperator}.get(seed % 5, KeepingOperator)
    elif has_options(seed):
        kind = {0: LocalClosingOperator, 4: StartingOperator}.get(seed % 5, TotalsOperator)
    with capture_logs(), kind(servers, seed, dry_runs) as operator:
        operator.trace.append(f"operator = {kind.__name__}(servers, {seed}, {dry_runs})")
        enriched, private = seed % 3 == 0, seed % 7 in (3, 5)
        operator.configure(enriched, private)
        operator.trace.append(f"operator.configure({enriched=}, {private=})")
        result = Result(seed, operator.trace, compared=operator.compared)
        options = settings(
            stateful_step_count=steps + 1, deadline=None, database=None, suppress_health_check=list(HealthCheck)
        )
        test = get_state_machine_test(
            lambda: Operations(operator, result.outcomes, first), settings=options, _min_steps=steps
        )
        try:
            test.hypothesis.fuzz_one_input(Random(seed).randbytes(8192))
            assert result.outcomes.total() == steps, "Hypothesis ended the sequence early"
            perform(operator, "recover")
            operator.check_verify()
        except Exception as error:
            error.__notes__ = []
            result.failure = "".join(traceback.format_exception(error, limit=-6, chain=False))
    return result
