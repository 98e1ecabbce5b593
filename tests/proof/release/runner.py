"""Runs the steps that have no result for the current source."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import psutil

from ratchet.dev.stack.server import end

from .checks import Checks, Step
from .results import RETRY_VARIABLE, Result, git, load, project_version, save, source_hash
from .table import recorded

STATE = ".state/release"
MAX_FAILURES, SHUTDOWN_SECONDS = 20, 60
_SELECTORS = (
    "PART SEED POINT PLANT FAULTS RECORDS PIPELINES SPECULATION MINUTES PYTEST_ADDOPTS MAKEFLAGS MAKELEVEL".split()
)
"""Inherited variables that would change what a step covers."""
_FAILURE = re.compile(
    r"^(?:(?:FAILED|ERROR) tests/\S+|(?:MISSED|again:|Repeat it with:|not whole after|nobody was killed) .*)", re.M
)


def log_of(source: str, check: str, step: str, attempt: int) -> Path:
    return Path(STATE, source, f"{check}-{step}.{attempt}.log")


def run(root: Path, checks: Checks, *, retry: bool = False) -> None:
    """Record each step as it ends, and continue after a failure.

    Only `retry` repeats a failed step. It also keeps what has passed on earlier builds of this version.
    """
    source = source_hash(root)
    for check, steps in checks.items():
        for step in steps:
            previous = recorded(check, steps, load(root)).get(step.name)
            if previous and previous.source != source and not retry:
                previous = None
            if previous and (previous.passed or (previous.failed and not retry)):
                continue
            result = _run_step(root, source, check, step, previous.failed_attempts if previous else 0, retry)
            if previous:
                result = replace(result, seconds=previous.seconds + result.seconds)
            save(root, load(root) | {f"{check}/{step.name}": result})
            if result.is_interrupted:
                raise KeyboardInterrupt
            print(f"  {'passed' if result.passed else 'FAILED'} after {result.seconds:,} s", flush=True)


def _run_step(root: Path, source: str, check: str, step: Step, failed_attempts: int, retry: bool) -> Result:
    log = root / log_of(source, check, step.name, failed_attempts + 1)
    log.parent.mkdir(parents=True, exist_ok=True)
    print(f"{time.strftime('%H:%M')} {check}/{step.name}: writing to {log.relative_to(root)}", flush=True)
    env = {name: value for name, value in os.environ.items() if name not in _SELECTORS}
    env |= {"PY": sys.executable, "HARNESS": source_hash(root, "tests/proof"), RETRY_VARIABLE: "1" if retry else ""}
    commit, started = git(root, "rev-parse", "--short", "HEAD").strip(), time.monotonic()
    try:
        passed, is_interrupted = _execute(step.command, root, env, log) == 0, False
    except KeyboardInterrupt:
        passed, is_interrupted = False, True
    if source_hash(root) != source:
        raise SystemExit(
            f"The source changed during {check}/{step.name}, so its result was not recorded. "
            "Run the check again in a checkout that nobody edits."
        )
    output = log.read_text(errors="replace")
    matches = {label: re.findall(pattern, output, re.M) for label, pattern in step.figures.items()}
    failures = [] if passed else list(dict.fromkeys(_FAILURE.findall(output)))
    if passed and matches and not next(iter(matches.values())):
        passed, failures = False, [f"The output does not report the number of {next(iter(matches))}."]
    if len(failures) > MAX_FAILURES:
        failures[MAX_FAILURES:] = [f"and {len(failures) - MAX_FAILURES} more"]
    unexercised = re.search(r"^Never exercised: (.*)", output, re.M)
    return Result(
        source=source,
        commit=commit,
        version=project_version(root),
        command=step.command,
        passed=passed,
        seconds=round(time.monotonic() - started),
        failed_attempts=failed_attempts + (bool(failures) if is_interrupted else not passed),
        figures={label: int(numbers[-1].replace(",", "")) for label, numbers in matches.items() if numbers},
        failures=[line[:200] for line in failures],
        unexercised=unexercised[1].split("; ") if unexercised else [],
        is_interrupted=is_interrupted,
    )


def _execute(command: str, root: Path, env: dict[str, str], log: Path) -> int:
    """Return the exit status. An interruption is passed on, so that the step stops its servers."""
    with log.open("w") as file:
        streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
        process = subprocess.Popen(["bash", "-c", command], cwd=root, env=env, start_new_session=True, **streams)
    try:
        return process.wait()
    finally:
        if process.poll() is None:
            _interrupt(psutil.Process(process.pid))
            process.wait()


def _interrupt(leader: psutil.Process) -> None:
    # pytest-xdist kills a worker that is slow to stop. Its servers die with it, but their children become orphans.
    processes = [leader, *leader.children(recursive=True)]
    os.killpg(leader.pid, signal.SIGINT)
    _, remaining = psutil.wait_procs(processes, timeout=SHUTDOWN_SECONDS)
    end(remaining, signal.SIGTERM, patience=0)
