"""Start times that tell a process from a later one with the same id, whatever happens to the wall clock."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple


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

    def matches(self, pid: int) -> bool:
        """Whether the process started at this time."""
        return self.of(pid) == self

    def precedes(self, pid: int) -> bool:
        """Whether the process started at this time or later in the same boot."""
        other = self.of(pid)
        return other is not None and other.boot == self.boot and other.ticks >= self.ticks
