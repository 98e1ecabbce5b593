"""Start times that tell a process from a later one with the same id, whatever happens to the wall clock."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import psutil

_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


class StartTime(NamedTuple):
    """The kernel's id of a boot, and the clock ticks from that boot to the start of a process."""

    boot: str
    ticks: int

    @classmethod
    def of(cls, pid: int) -> StartTime | None:
        """Return the start time of a process, or None if it does not exist or is hidden from this user."""
        try:
            # The command name, in parentheses, may contain any character.
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            return None
        return cls(Path("/proc/sys/kernel/random/boot_id").read_text().strip(), int(fields[19]))

    @classmethod
    def parse(cls, fields: Sequence[Any]) -> StartTime:
        """Read the fields that follow the process id in a pid file. Raises ValueError if they are invalid.

        Earlier releases wrote seconds since 1970, which convert correctly only if the clock has not been set since.
        """
        match fields:
            case [str(boot), int(ticks)]:
                return cls(boot, ticks)
            case [int(seconds) | float(seconds)]:
                own = cls.of(os.getpid())
                assert own is not None
                return cls(own.boot, own.ticks + round((seconds - psutil.Process().create_time()) * _TICKS_PER_SECOND))
            case _:
                raise ValueError(f"{fields} is not a start time")

    def matches(self, pid: int) -> bool:
        """Whether the process started at this time, within the second by which a converted time can be off."""
        return abs(self._seconds_until(pid)) <= 1

    def precedes(self, pid: int) -> bool:
        """Whether the process started at this time or later in the same boot."""
        return self._seconds_until(pid) >= -1

    def _seconds_until(self, pid: int) -> float:
        other = self.of(pid)
        if other is None or other.boot != self.boot:
            return float("-inf")
        return (other.ticks - self.ticks) / _TICKS_PER_SECOND
