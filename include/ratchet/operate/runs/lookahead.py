"""Decides how many of a request's transactions are processed while an earlier one commits."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from sqlalchemy import Connection

from ratchet.ledger.transactions import read_line
from ratchet.protocol.begin_result import Begun
from ratchet.protocol.revisions import fills
from ratchet.protocol.revisions.replays import LARGE_RECORDS
from ratchet.spec.pipeline import Pipeline


@dataclass(frozen=True)
class Lookahead:
    """A task's ability to process slices in the background."""

    start: Callable[[Begun], None]
    """Starts a transaction's slices without raising their errors. The runner's `process` waits for them later."""
    is_open: Callable[[], bool] = lambda: True
    """Whether the task takes more work."""

    def has_room(self, spec: Pipeline, ahead: Sequence[Begun], commits: int) -> bool:
        """Whether to start another transaction. Faulty code usually fails at once, so the window opens gradually."""
        records = sum(len(part) for begun in ahead for part in begun.slices)
        return len(ahead) < min(commits + 1, spec.max_in_flight - 1) and records < LARGE_RECORDS and self.is_open()


def is_safe(conn: Connection, spec: Pipeline) -> bool:
    """Whether a transaction may start before the one ahead of it has committed."""
    if spec.timeout_seconds:
        # The deadline would run while a transaction waits for Spark.
        return False
    # A replay that fills a gap is eligible only as long as the others have not failed.
    line = read_line(conn, spec.name)
    return not (line and fills.pending(conn, spec, line))
