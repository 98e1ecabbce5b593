"""Kills the calling process once before and once after each callback, while a test has armed that."""

import os
import signal
from functools import wraps
from pathlib import Path

from examples import overdrafts, word_counts
from examples.redis_counters import RedisCounters
from examples.renamed_files import RenamedFiles
from tests.acceptance.transforms import HOLDS


def point(name):
    """Die if the point is armed. Renaming the file ensures that only one process does."""
    armed = Path(os.environ.get(HOLDS, "/nonexistent"), f"{name}.armed")
    try:
        armed.rename(armed.with_suffix(".killed"))
    except FileNotFoundError:
        return
    os.kill(os.getpid(), signal.SIGKILL)


def killing(name, function):
    @wraps(function)
    def call(*arguments):
        label = name(*arguments) if callable(name) else name
        point(f"{label}.before")
        result = function(*arguments)
        point(f"{label}.after")
        return result

    return call


def with_points(name, base, methods):
    return type(base.__name__, (base,), {each: killing(f"{name}.{each}", getattr(base, each)) for each in methods})


update_histogram = killing("word_counts.committer", word_counts.update_histogram)
record_overdrafts = killing("overdrafts.committer", overdrafts.record_overdrafts)
Counters = with_points("redis_counters", RedisCounters, ["mark", "apply"])
Files = with_points("renamed_files", RenamedFiles, "begin write pre_commit mark commit replace pending abort".split())


def add_points(kind, method, name):
    """Give one of ratchet's own methods kill points."""
    if not hasattr(getattr(kind, method), "__wrapped__"):
        setattr(kind, method, killing(name, getattr(kind, method)))
