"""Decides how many of a request's transactions are processed while an earlier one commits."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from sqlalchemy import Connection

from ratchet.features.corrections import fills
from ratchet.features.corrections.replays import LARGE_RECORDS
from ratchet.ledger.transactions import read_line
from ratchet.ledger.work import SMALL_OFFSETS
from ratchet.planning.begin_result import Begun
from ratchet.spec.pipeline import Pipeline

SMALL_AHEAD = 24
"""The most small replays that are claimed ahead. The next ones are claimed once a third of them is left."""


@dataclass(frozen=True)
class Lookahead:
    """A task's ability to process slices in the background."""

    start: Callable[..., None]
    """Starts the slices of one transaction, or of several small ones, without raising their errors. The runner's
    `process` waits for them later."""
    is_open: Callable[[], bool] = lambda: True
    """Whether the task takes more work."""
    shares_jobs: bool = False
    """Whether small replays that are started together can share a Spark job."""

    def fill(
        self, spec: Pipeline, current: Begun, ahead: list[Begun], commits: int, claim: Callable[[], Begun | None]
    ) -> None:
        """Claim and start more transactions, and add them to `ahead`.

        Faulty code usually fails at once, so the window opens gradually.
        """
        if self._can_share(spec) and all(map(is_small_replay, (current, *ahead))):
            window, small = min(commits + 1, SMALL_AHEAD), list[Begun]()
            if len(ahead) > window // 3:
                return
            while len(ahead) < window and self.is_open() and (following := claim()):
                ahead.append(following)
                if not is_small_replay(following):
                    self.start(*small)
                    self.start(following)
                    return
                small.append(following)
            self.start(*small)
            return
        while self._has_room(spec, ahead, commits) and (following := claim()):
            self.start(following)
            ahead.append(following)

    def _can_share(self, spec: Pipeline) -> bool:
        is_suitable = spec.source.reader != "spark" and not any(sink.is_direct for sink in spec.sinks)
        return self.shares_jobs and spec.max_in_flight > 1 and is_suitable

    def _has_room(self, spec: Pipeline, ahead: Sequence[Begun], commits: int) -> bool:
        records = sum(len(part) for begun in ahead for part in begun.slices)
        return len(ahead) < min(commits + 1, spec.max_in_flight - 1) and records < LARGE_RECORDS and self.is_open()


def is_small_replay(begun: Begun) -> bool:
    return begun.claim.revision > 0 and len(begun.slices) == 1 and len(begun.slices[0]) <= SMALL_OFFSETS


def is_safe(conn: Connection, spec: Pipeline) -> bool:
    """Whether a transaction may start before the one ahead of it has committed."""
    if spec.timeout_seconds:
        # The deadline would run while a transaction waits for Spark.
        return False
    # A replay that fills a gap is eligible only as long as the others have not failed.
    state = read_line(conn, spec.name)
    return not (state and fills.pending(conn, spec, state))
