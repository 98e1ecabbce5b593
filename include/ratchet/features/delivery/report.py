"""The log lines of a delivery: its progress while rows are read, and a summary afterwards."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from time import monotonic

from ratchet.destinations.content import Change, Puts
from ratchet.destinations.direct import Staged
from ratchet.ledger.work import counted
from ratchet.logs import get_logger

PROGRESS_SECONDS = 30.0
"""The shortest interval between progress lines."""


class DeliveryReport:
    """Counts the rows that this process delivers to one destination, without a query of its own."""

    def __init__(self, address: str):
        self._address = address
        self._started = self._logged_at = monotonic()
        self._commits = self._rows = self._rows_read = 0
        self._version: str | None = None

    @property
    def has_delivered(self) -> bool:
        return self._commits > 0

    def track(self, change: Change | Puts) -> Change | Puts:
        """Return a copy of the change that reports here while its rows are read."""
        self._rows_read = 0
        return replace(change, on_read=partial(self._on_read, change.rows if isinstance(change, Change) else None))

    def add(self, change: Change | Puts | Staged, commits: int, version: str | None) -> None:
        """Count a change that the destination has accepted."""
        self._rows += self._rows_read if isinstance(change, Puts) else change.rows
        self._commits += commits
        self._version = version

    def summary(self, commits: int) -> str:
        """Describe the delivery. `commits` includes those that another process or an earlier attempt delivered."""
        if not self._commits:
            return f"{self._address} had already received {counted(commits, 'commit')}"
        details = [counted(self._commits, "commit")] if self._commits > 1 else []
        details += [self._version] if self._version else []
        message = f"delivered {counted(self._rows, 'row')} to {self._address} in {monotonic() - self._started:.2f} s"
        return f"{message} ({', '.join(details)})" if details else message

    def _on_read(self, total: int | None, rows: int) -> None:
        # A destination may read the rows more than once.
        self._rows_read = max(self._rows_read, rows)
        now = monotonic()
        if rows and now - self._logged_at >= PROGRESS_SECONDS:
            self._logged_at = now
            read = counted(rows, "row") if total is None else f"{rows:,} of {counted(total, 'row')}"
            earlier = f"; {counted(self._commits, 'earlier commit')} delivered" if self._commits else ""
            get_logger().info(f"delivering to {self._address}: read {read} after {now - self._started:.0f} s{earlier}")
