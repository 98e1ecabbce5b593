"""The layers of tests that are asked, each on a copy: whether it passes, and if not, what has failed."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass

from tests.proof.planted.checkout import Copy
from tests.proof.planted.plant import Plant
from tests.proof.planted.plants import FOUND_BY

SCHEDULES = 300
"""Enough for every mistake that schedules find at all, as the planted ones show."""
SECONDS = 900
"""The default limit. A longer run counts as a hang, and thus as finding the bug."""
FULL_SECONDS = 2400
"""The limit of a whole layer. Schedules take over 900 s beside another part."""
NAMED = "named tests"
"""The layer that runs first: a bug's tests in found_by.toml."""
NAMED_SECONDS = 240
"""The limit of the named tests. Reaching it does not count as finding the bug."""
_LEDGER = (
    "test_begin test_claims test_commit commits/test_database_errors test_applied test_refusals".split()
    + "test_gates test_moves test_deadlines test_late_tries replays/test_queue offsets/test_repartitioning".split()
    + "test_doubles test_revisions test_losses test_schema test_stopped test_unknown_outcomes test_verify".split()
    + "migrations/test_code_versions planning/test_due_offsets cleanup/test_drop".split()
    + "commits/test_restored_ledger sinks/test_merge_model replays/test_keyed_sinks".split()
    + "dead_letters/test_release dead_letters/test_release_checks offsets/test_multiple_topics".split()
    + "commits/test_orphaned_rows offsets/test_start".split(),
    "tests/ledger/{}.py",
)
_OF_SPARK = "slice sessions transforms topic_faults failures".split()
NO_END = "no end within the time limit"
_AS_SPARK_READS = "spark/test_source.py::TestColumnar::test_it_is_as_spark_reads_it"
_OF_CODE = "unit/test_code.py"
_SPARK = ([_OF_CODE, "kafka/test_kafka.py", *map("spark/test_{}.py".format, _OF_SPARK), _AS_SPARK_READS], "tests/{}")
_TOTALS = (["sinks/test_totals", "periods/test_closing", "periods/test_restatements"], "tests/ledger/{}.py")
_PARTICIPANTS = (
    "keyed_sinks committers two_phase custom kafka_topics interrupts shared_stores".split(),
    "tests/participants/test_{}.py",
)


@dataclass(frozen=True)
class Answer:
    """What failed first, in a line; None if nothing did."""

    caught_by: str | None
    seconds: float
    control: tuple[str, ...] = ()
    """What must pass without the bug for the failure to count: tests, or the options of one simulation.

    Empty if nothing failed, or if pytest failed outside a test.
    """


def ask(copy: Copy, plant: Plant, layer: str, seed: int) -> Answer:
    """Run a layer of tests on the copy, until something fails; schedules are drawn by the seed."""
    started = time.monotonic()
    if layer == "schedules":
        caught, control = _simulate(copy, f"--schedules={SCHEDULES} --seed={seed}", FULL_SECONDS)
    else:
        caught, control = _test(copy, plant, layer)
    return Answer(caught, round(time.monotonic() - started, 1), control)


def _test(copy: Copy, plant: Plant, layer: str) -> tuple[str | None, tuple[str, ...]]:
    """Return the first failure in a layer of pytest tests, and its control."""
    if layer == NAMED:
        caught = by_tests(copy, *FOUND_BY[plant.name], seconds=NAMED_SECONDS, imports=plant.modules)
        if caught == NO_END:
            return None, ()
    else:
        names, where = LAYERS[layer]
        files = tuple(map(where.format, names))
        caught = by_tests(copy, *files, seconds=FULL_SECONDS)
        if caught == NO_END:
            return caught, files
    return caught, (caught.partition("[")[0],) if caught and re.match(r"\S+::", caught) else ()


def run_controls(copy: Copy, controls: set[str]) -> str | None:
    """Run controls on the untouched copy, all tests in one process. Return the first failure, if any."""
    simulations = {control for control in controls if control.startswith("--")}
    tests = sorted(controls - simulations)
    failure = by_tests(copy, *tests, seconds=FULL_SECONDS) if tests else None
    for options in sorted(simulations):
        failure = failure or _simulate(copy, options, FULL_SECONDS)[0]
    return failure


LAYERS = {
    "schedules": None,
    "ledger": _LEDGER,
    "spark": _SPARK,
    "participants": _PARTICIPANTS,
    "totals": _TOTALS,
    "corrections": (["ledger/corrections", "operations/corrections"], "tests/{}"),
    "kept records": (["kept_records"], "tests/operations/test_{}.py"),
}


def by_schedules(copy: Copy, seed: int, *many: str, seconds: float = SECONDS) -> str | None:
    """What has failed in so many schedules, the same ones for each seed; None if nothing has."""
    return _simulate(copy, " ".join([*many, f"--seed={seed}"]), seconds)[0]


def _simulate(copy: Copy, options: str, seconds: float) -> tuple[str | None, tuple[str, ...]]:
    """Return the first failure and its control: only the lot of schedules that failed, if the output names it."""
    done = copy.run("-m", "tests.proof.simulate", *options.split(), "--unshrunk", seconds=seconds)
    if done.returncode == 0:
        return None, ()
    if done.returncode is None:
        return NO_END, (options,)
    if lot := re.search(r"^again: make simulate SEED=(\d+) SCHEDULES=(\d+)", done.stdout, re.MULTILINE):
        options = f"--schedules={lot[2]} --seed={lot[1]} --jobs=1"
    # An assertion that has no words of its own is told by its line.
    errors = re.findall(r"^(?:(?:\w+\.)*[A-Z]\w+: | +(?=assert ))(.*)$", done.stdout + done.stderr, re.MULTILINE)
    return errors[-1][:160] if errors else (done.stdout + done.stderr).strip().splitlines()[-1], (options,)


def by_tests(copy: Copy, *which: str, seconds: float = SECONDS, imports: tuple[str, ...] = ()) -> str | None:
    """The first of these tests that has failed; None if none has."""
    # Imported first, so that a module that does not load is not mistaken for a failed test.
    program = f"import {', '.join(['pytest', *imports])}; raise SystemExit(pytest.main())"
    done = copy.run("-c", program, "-x", "-q", "-m", "", "-p", "no:cacheprovider", *which, seconds=seconds)
    if done.returncode == 0:
        return None
    if done.returncode is None:
        return NO_END
    failed = re.search(r"^(?:FAILED|ERROR) (\S+::\S+)", done.stdout, re.MULTILINE)
    return failed[1] if failed else (done.stdout + done.stderr).strip().splitlines()[-1]
