"""Runs a target in a child process, and continues with the next case after an exception, a crash or a hang."""

from __future__ import annotations

import ctypes
import multiprocessing
import signal
import time
import traceback
from dataclasses import dataclass
from pathlib import Path
from random import Random

import msgspec

from tests.fuzz.cases import Case, Target


class Progress(ctypes.Structure):
    """Counters in shared memory, which survive the child."""

    _fields_ = [(name, ctypes.c_int64) for name in ("cases", "inputs", "accepted", "failures")]


@dataclass(frozen=True)
class Runner:
    """Saves the first case of each distinct failure in `folder`. A case hangs if it uses `hang_seconds` of CPU."""

    target: Target
    seed: int
    folder: Path
    hang_seconds: float = 5

    def run(self, seconds: float, cases: int = 2**62) -> Progress:
        """Stop after this time or this many cases."""
        context = multiprocessing.get_context("fork")
        progress, deadline = context.RawValue(Progress), time.monotonic() + seconds
        while True:
            child = context.Process(target=self._work, args=(progress, deadline, cases))
            child.start()
            child.join()
            if child.exitcode == 0:
                return progress
            kind = "hang" if child.exitcode == -signal.SIGPROF else "crash"
            self._save(progress, kind, f"exit code {child.exitcode}")

    def _case(self, number: int) -> Case:
        return self.target.generate(Random(f"{self.seed}:{number}"))

    def _work(self, progress: Progress, deadline: float, cases: int) -> None:
        while time.monotonic() < deadline and progress.cases < cases:
            # The signal's default action also ends a loop in compiled code.
            signal.setitimer(signal.ITIMER_PROF, self.hang_seconds)
            progress.cases += 1
            case = self._case(progress.cases)
            progress.inputs += len(case.inputs)
            try:
                progress.accepted += self.target.check(case)
            except Exception as error:
                frame = traceback.extract_tb(error.__traceback__)[-1]
                kind = f"{type(error).__name__}-{Path(frame.filename).stem}-{frame.lineno}"
                self._save(progress, kind, traceback.format_exc())

    def _save(self, progress: Progress, kind: str, details: str) -> None:
        progress.failures += 1
        path = self.folder / f"{kind}.json"
        if not path.exists():
            self.folder.mkdir(parents=True, exist_ok=True)
            path.write_bytes(msgspec.json.encode(self._case(progress.cases)))
            path.with_suffix(".txt").write_text(f"case {progress.cases}\n{details}", errors="backslashreplace")
            print(f"saved {path}", flush=True)
