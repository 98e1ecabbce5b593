"""Helpers for the tests of lake upkeep."""

from __future__ import annotations

import os
import pickle
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pkgutil import resolve_name
from unittest.mock import patch

import pytest

from ratchet.destinations.lake import UpkeepCounts
from ratchet.operate.delivery.optimize import optimize
from ratchet.operate.doctor.destinations import checks
from ratchet.operate.verification.destinations import tally

from .direct import DirectPipeline

_KILLED = """
import os, pickle, pkgutil, signal, sys
from unittest.mock import patch
from ratchet.ledger.connection import Ledger
from ratchet.operate.delivery.optimize import optimize

url, spec, by, target, settings = pickle.load(sys.stdin.buffer)
for name, value in settings.items():
    patch(name, value).start()
original = pkgutil.resolve_name(target)

def call_and_die(*args, **kwargs):
    original(*args, **kwargs)
    os.kill(os.getpid(), signal.SIGKILL)

with Ledger(url) as ledger, patch(target, call_and_die):
    optimize(ledger, spec, lambda destination, owner: destination.open(owner, by))
"""
MAX_SNAPSHOTS = "ratchet.destinations.iceberg.expiry.MAX_SNAPSHOTS"
MIN_AGE = "ratchet.destinations.iceberg.expiry.MIN_AGE_MS"


def homes(*kinds: str):
    """Select lakes. Those that need another server run only in the whole suite."""
    cases = [pytest.param(kind, marks=[pytest.mark.all] if "-" in kind else []) for kind in kinds]
    return pytest.mark.parametrize("home", cases, indirect=True)


def run_upkeep(pipeline: DirectPipeline, **options) -> UpkeepCounts:
    (table,) = optimize(pipeline.ledger, pipeline.spec, pipeline.opens, **options).tables
    assert table.skipped is None
    return table.counts


def kill_upkeep_after(pipeline: DirectPipeline, function: str, settings: dict | None = None) -> None:
    """Run upkeep in a process that gets SIGKILL when the function first returns."""
    arguments = pickle.dumps((pipeline.ledger.url, pipeline.spec, pipeline.home.by, function, settings or {}))
    process = subprocess.run([sys.executable, "-c", _KILLED], input=arguments, capture_output=True)
    assert process.returncode == -signal.SIGKILL, process.stderr.decode()


@contextmanager
def before(function: str, action: Callable[[], object]) -> Iterator[None]:
    """Run an action just before the function's first call."""
    original, pending = resolve_name(function), [action]

    def interrupted(*args, **kwargs):
        if pending:
            pending.pop()()
        return original(*args, **kwargs)

    with patch(function, interrupted):
        yield
    assert not pending


def backdate(paths: Iterable[str | os.PathLike], days: float) -> None:
    for path in paths:
        os.utime(path, (time.time() - days * 86_400,) * 2)


def content_faults(pipeline: DirectPipeline) -> list[str]:
    """Return the faults of `verify --destinations --contents`."""
    delivered = tally(pipeline.ledger, pipeline.spec, pipeline.opens, contents=True)
    return pipeline.faults() + [fault for check in delivered for fault in check.faults]


def doctor_warnings(pipeline: DirectPipeline) -> str:
    findings = (
        each for check in checks(pipeline.ledger, [pipeline.spec], lambda _: pipeline.opens) for each in check.look()
    )
    return "\n".join(f"{each.what} {each.remedy}" for each in findings if each.code == "upkeep")
