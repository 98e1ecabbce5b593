"""Checks, their findings, and a runner that limits the duration of each check."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from enum import StrEnum
from queue import Empty, SimpleQueue
from threading import Thread

from ratchet.errors import RatchetError

SECONDS = 30.0
"""The timeout for one check, which must allow for the retries against an unresponsive server."""


class Severity(StrEnum):
    """The severity of a finding."""

    OK = "ok"
    WARNING = "warning"
    """Nothing fails yet, or the check could not be completed."""
    FAULT = "fault"
    """Runs fail, a pipeline is blocked, or a guarantee does not hold."""


@dataclass(frozen=True)
class Finding:
    """The result of a check. `error` is the error code that a run would fail with."""

    code: str
    severity: Severity
    what: str
    remedy: str | None = None
    pipeline: str | None = None
    error: str | None = None


@dataclass(frozen=True)
class Check:
    """A check whose exceptions are also reported as findings. Each finding is labelled with `pipeline`."""

    code: str
    look: Callable[[], Iterable[Finding]]
    pipeline: str | None = None
    needs: frozenset[str] = field(default_factory=frozenset[str])
    """The codes of the checks that must pass first, because this one would otherwise time out."""


def ok(code: str, what: str) -> Finding:
    return Finding(code, Severity.OK, what)


def warning(code: str, what: str, remedy: str) -> Finding:
    return Finding(code, Severity.WARNING, what, remedy)


def fault(code: str, what: str, remedy: str) -> Finding:
    return Finding(code, Severity.FAULT, what, remedy)


def examine(checks: Iterable[Check], seconds: float = SECONDS) -> Iterator[Finding]:
    """Run the checks in order and yield their findings. A fault skips only the checks that depend on it."""
    failed: set[str] = set()
    for check in checks:
        blockers = sorted(check.needs & failed)
        if blockers:
            findings = [warning(check.code, f"not checked, because the {blockers[0]} check failed", "Fix that first.")]
        else:
            findings = _run_with_timeout(check, seconds)
        if any(each.severity is Severity.FAULT for each in findings):
            failed.add(check.code)
        for each in findings:
            yield replace(each, pipeline=check.pipeline)


def _run_with_timeout(check: Check, seconds: float) -> list[Finding]:
    """Run a check in a thread, which is abandoned after the timeout."""
    results: SimpleQueue[list[Finding]] = SimpleQueue()
    Thread(target=lambda: results.put(_run(check)), daemon=True, name=f"check of {check.code}").start()
    try:
        return results.get(timeout=seconds)
    except Empty:
        message = f"no response within {seconds:g} s"
        return [fault(check.code, message, "Check whether the server is overloaded or a firewall is dropping packets.")]


def _run(check: Check) -> list[Finding]:
    try:
        return list(check.look())
    except RatchetError as error:
        remedy = f"Run `ratchet explain {error.code}` for the remedy."
        return [Finding(check.code, Severity.FAULT, str(error), remedy, error=error.code)]
    except Exception as error:
        # An unexpected error in a check does not prove a fault in its subject.
        message = f"could not be checked: {type(error).__name__}: {error}".splitlines()[0]
        return [warning(check.code, message, "Check the address and the privileges, and try again.")]
