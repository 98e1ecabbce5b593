"""The layers of tests that are asked, each on a copy: whether it passes, and if not, what has failed."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass

from tests.proof.planted.checkout import Copy
from tests.proof.planted.plant import Plant
from tests.proof.planted.relevance import by_relevance

SCHEDULES = 300
"""Enough for every mistake that schedules find at all, as the planted ones show."""
SECONDS = 900
"""The default limit. A longer run counts as a hang, and thus as finding the bug."""
FULL_SECONDS = 2400
"""The limit of a whole layer. Schedules take over 900 s beside another part."""
BRIEF_SECONDS = 60
"""The length of a brief run. Most bugs that a layer finds at all, it finds in this time."""
BRIEF_TESTS = 60
"""A brief run takes the most relevant tests; for the ledger it chooses among all of them."""
_LEDGER = (
    "begin claims commit refused_commits applied refusals gates moves deadlines late_tries".split()
    + "replay repartitioned doubles revisions losses schema stopped unknown_outcomes verify".split()
    + "other_code due drop restored folds revised_keys release release_checks several_topics".split()
    + "leftovers beginning".split(),
    "tests/ledger/test_{}.py",
)
_OF_SPARK = "slice sessions transforms topic_faults failures".split()
NO_END = "no end within the time limit"
_AS_SPARK_READS = "spark/test_source.py::TestColumnar::test_it_is_as_spark_reads_it"
_OF_CODE = "unit/test_code.py"
_SPARK = ([_OF_CODE, "kafka/test_kafka.py", *map("spark/test_{}.py".format, _OF_SPARK), _AS_SPARK_READS], "tests/{}")
_PARTICIPANTS = (
    "keyed_sinks committers two_phase custom kafka_topics interrupts".split(),
    "tests/participants/test_{}.py",
)


@dataclass(frozen=True)
class Answer:
    """What failed first, in a line; None if nothing did."""

    caught_by: str | None
    seconds: float


def ask(copy: Copy, plant: Plant, layer: str, seed: int, *, brief: bool = False) -> Answer:
    """Run a layer of tests on the copy, until something fails; schedules are drawn by the seed.

    A brief run that reaches its time limit has found nothing.
    """
    started, seconds = time.monotonic(), BRIEF_SECONDS if brief else FULL_SECONDS
    if layer == "schedules":
        caught = by_schedules(copy, seed, "--schedules", str(SCHEDULES), seconds=seconds)
    else:
        names, where = LAYERS[layer]
        files = [where.format(name) for name in names]
        candidates = files
        if layer == "ledger":
            candidates = sorted(str(file.relative_to(copy.home)) for file in copy.home.glob(where.format("*")))
        tests = by_relevance(plant, copy.home, candidates)[:BRIEF_TESTS]
        if not brief:
            tests += [test for test in by_relevance(plant, copy.home, files) if test not in tests]
        caught = by_tests(copy, *tests, seconds=seconds)
    return Answer(None if brief and caught == NO_END else caught, round(time.monotonic() - started, 1))


def is_confirmed(copy: Copy, caught_by: str) -> bool:
    """Whether a failure was the bug's: it names a test, and that test passes on the untouched copy."""
    return caught_by == NO_END or ("::" in caught_by and by_tests(copy, caught_by.partition("[")[0]) is None)


LAYERS = {"schedules": None, "ledger": _LEDGER, "spark": _SPARK, "participants": _PARTICIPANTS}


def by_schedules(copy: Copy, seed: int, *many: str, seconds: float = SECONDS) -> str | None:
    """What has failed in so many schedules, the same ones for each seed; None if nothing has."""
    done = copy.run("-m", "tests.proof.simulate", *many, "--seed", str(seed), "--unshrunk", seconds=seconds)
    if done.returncode == 0:
        return None
    if done.returncode is None:
        return NO_END
    # An assertion that has no words of its own is told by its line.
    errors = re.findall(r"^(?:(?:\w+\.)*[A-Z]\w+: | +(?=assert ))(.*)$", done.stdout + done.stderr, re.MULTILINE)
    return errors[-1][:160] if errors else (done.stdout + done.stderr).strip().splitlines()[-1]


def by_tests(copy: Copy, *which: str, seconds: float = SECONDS) -> str | None:
    """The first of these tests that has failed; None if none has."""
    done = copy.run("-m", "pytest", "-x", "-q", "-p", "no:cacheprovider", *which, seconds=seconds)
    if done.returncode == 0:
        return None
    if done.returncode is None:
        return NO_END
    failed = re.search(r"^(?:FAILED|ERROR) (\S+::\S+)", done.stdout, re.MULTILINE)
    return failed[1] if failed else (done.stdout + done.stderr).strip().splitlines()[-1]
