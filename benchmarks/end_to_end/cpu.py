"""Measures the CPU seconds of the whole machine and of each server's processes."""

from __future__ import annotations

import threading
import time
from collections.abc import Mapping
from contextlib import suppress

import psutil

MACHINE, OTHER = "machine", "other"
_SPARK, _SPARK_PYTHON = "connect", "spark-python"
_SAMPLE_SECONDS, _IDLE_SECONDS = 1.0, 4


class CpuMeter:
    """A context manager that leaves the CPU seconds by process group in `seconds`.

    A group is a server and its descendants, so `scheduler` includes the Airflow tasks. Exited processes are counted
    through their parents. Spark's Python daemon does not wait for its workers, so those are sampled every second.
    """

    def __init__(self, pids: Mapping[str, int]):
        self._servers = {name: psutil.Process(pid) for name, pid in pids.items()}
        self._spark = self._servers.get(_SPARK)
        self._workers: dict[psutil.Process, float] = {}
        self._stopped = threading.Event()
        self._sampler = threading.Thread(target=self._sample, daemon=True)
        self.seconds: dict[str, float] = {}
        self.elapsed = self.own = 0.0
        """The duration, and the CPU seconds of this process."""

    @classmethod
    def idle(cls, pids: Mapping[str, int]) -> CpuMeter:
        """Measure the servers while they have no work."""
        with cls(pids) as meter:
            time.sleep(_IDLE_SECONDS)
        return meter

    @property
    def servers(self) -> dict[str, float]:
        return {group: seconds for group, seconds in self.seconds.items() if group not in (MACHINE, OTHER)}

    def above(self, idle: CpuMeter) -> dict[str, float]:
        """Return each server's CPU seconds, less what it would have used without work."""
        return {name: used - idle.seconds[name] * self.elapsed / idle.elapsed for name, used in self.servers.items()}

    def __enter__(self) -> CpuMeter:
        self._before = self._totals()
        self._sampler.start()
        self._started = time.monotonic(), time.process_time()
        return self

    def __exit__(self, *_: object) -> None:
        self.elapsed, self.own = time.monotonic() - self._started[0], time.process_time() - self._started[1]
        self._stopped.set()
        self._sampler.join()
        used = {group: total - self._before[group] for group, total in self._totals().items()}
        used[OTHER] = used[MACHINE] - sum(seconds for group, seconds in used.items() if group != MACHINE)
        self.seconds = {group: round(max(seconds, 0.0), 2) for group, seconds in used.items()}

    def _totals(self) -> dict[str, float]:
        times = psutil.cpu_times()
        totals = {MACHINE: times.user + times.nice + times.system + times.irq + times.softirq}  # pyright: ignore[reportAttributeAccessIssue]: Linux only
        for name, server in self._servers.items():
            if server is self._spark:
                self._read_workers()
                totals["spark-jvm"], totals[_SPARK_PYTHON] = sum(server.cpu_times()[:2]), sum(self._workers.values())
                continue
            totals[name] = 0.0
            for process in (server, *server.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    totals[name] += sum(process.cpu_times()[:4])
        return totals

    def _sample(self) -> None:
        while not self._stopped.wait(_SAMPLE_SECONDS):
            self._read_workers()

    def _read_workers(self) -> None:
        for process in self._spark.children(recursive=True) if self._spark else ():
            with suppress(psutil.NoSuchProcess):
                self._workers[process] = sum(process.cpu_times()[:2])
