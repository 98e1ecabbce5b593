"""The three interfaces through which features take part in an attempt and in a commit.

A feature overrides the methods that it needs. The kernel calls each method on all hooks, in the order of their tuple.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from sqlalchemy import Connection

from ratchet.errors import RatchetError
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import PipelineState, Transaction
from ratchet.ledger.work import Claim, Relation, SliceToken, SliceWork, Vote
from ratchet.sinks.port import Applied, Delta, Rows, Sink, Taken, Touched
from ratchet.spec.pipeline import Pipeline


class AttemptHook:
    """Takes part in the attempts at a slice, up to its vote. `row` is the slice's transaction or revision."""

    def __init__(self, spec: Pipeline):
        self.spec = spec

    def refusal(self, conn: Connection, row: Transaction, vote: Vote | None) -> RatchetError | None:
        """Return the reason for which no attempt may start, or this vote may not count. `row` is locked."""
        return None

    def start(self, conn: Connection, row: Transaction) -> Transaction:
        """Store what all attempts of the epoch must share, and return the updated row. `row` is locked."""
        return row

    def describe(self, conn: Connection, row: Transaction, work: SliceWork) -> SliceWork:
        """Add what the job needs to know. This is also called to recompute a committed slice."""
        return work

    def run(self, ledger: Ledger, work: SliceWork, job: Callable[[], Vote]) -> Vote:
        """Call the job, and return the vote to cast. The first hook is the innermost."""
        return job()

    def check_vote(self, conn: Connection, token: SliceToken, vote: Vote) -> str | None:
        """Return what is wrong with a vote, which aborts the epoch."""
        return None

    def check_rows(self, conn: Connection, row: Transaction, vote: Vote, rows: Mapping[str, Rows]) -> str | None:
        """Like `check_vote`, once each sink's rows are known to be those that the vote names."""
        return None

    def record_vote(self, conn: Connection, row: Transaction, vote: Vote) -> None:
        """Store more of a vote, in its database transaction."""

    def check_epoch(self, conn: Connection, row: Transaction, records: int) -> str | None:
        """Return the reason to give up a revision whose slices have all voted."""
        return None

    def record_prepared(self, conn: Connection, row: Transaction) -> None:
        """Store more of an epoch that has just become PREPARED."""


@dataclass(frozen=True, kw_only=True)
class Commit:
    """A load or revision that is being committed. What a hook writes through `conn` commits with it, or not at all."""

    conn: Connection
    state: PipelineState
    """The pipeline as it was when the commit lock was taken. Earlier commits of the same group are not in it.

    A revision takes that lock after `before_write`, and passes a new Commit from then on.
    """
    row: Transaction
    original: Transaction | None = None
    """For `record` in a revision, the transaction's load as it was before this commit."""
    applied: dict[str, Applied] = field(default_factory=dict[str, Applied])
    """The result of each sink that has been merged."""
    details: dict[str, object] = field(default_factory=dict[str, object])
    """What hooks add to the commit's event in the history, up to `before_decision`. Each uses a key of its own."""


class CommitHook:
    """Takes part in commits. It serves one commit at a time, and aborts that one with `raise Failed from cause`."""

    def __init__(self, spec: Pipeline):
        self.spec = spec

    def before_lock(self) -> None:
        """Do the work that is too slow for the commit lock. This is repeated each time that the lock is taken."""

    def is_ready(self, row: Transaction) -> bool:
        """Return whether the last `before_lock` has done what this epoch needs."""
        return True

    def refusal(self, state: PipelineState) -> RatchetError | None:
        """Return the reason for which this spec may commit nothing."""
        return None

    def begin(self, commit: Commit) -> None:
        """Start a commit, and forget the previous one."""

    def prepare(self, commit: Commit, sink: Sink, delta: Delta) -> Delta:
        """Check a sink's delta, and return the one to apply."""
        return delta

    def before_write(self, commit: Commit, sink: Sink, delta: Delta) -> None:
        """Look at a sink just before a load merges its delta, or a revision exchanges it."""

    def before_merge(self, commit: Commit, sink: Sink, delta: Delta, replaced: Touched | Taken | None) -> None:
        """Look at a sink whose delta a revision has exchanged, before the affected keys are merged again."""

    def after_merge(self, commit: Commit, sink: Sink) -> None:
        """Check a sink that has the commit's rows."""

    def before_decision(self, commit: Commit) -> None:
        """Act once all sinks have the commit's rows."""

    def settle_writers(self, commit: Commit, writers: Mapping[int, Relation]) -> None:
        """Keep or delete what these writers of any attempt have stored outside the sinks."""

    def record(self, commit: Commit) -> None:
        """Store more about the commit. The ledger has it as COMMITTED with its event, but `commit.row` is unchanged."""

    def record_followers(self, commits: Sequence[Commit]) -> None:
        """Like `record`, for the further replays of a batch. The other methods see only its first one."""
        for commit in commits:
            self.record(commit)

    def deliver(self) -> list[str]:
        """Send the committed rows that a destination lacks, without the lock. Return a summary for each."""
        return []


@dataclass(frozen=True)
class Committed:
    """The transaction is committed. `txids` are those that this call has committed, in order."""

    txids: tuple[int, ...]
    message: str
    is_complete: bool = field(default=False, compare=False, repr=False)
    """Whether the commit saw, under its lock, that there is no destination and no erasure to complete."""


class AfterCommit(Protocol):
    """Runs after a commit and its delivery. A crash can skip it, so maintenance or the next commit must repeat it."""

    def __call__(self, ledger: Ledger, spec: Pipeline, claim: Claim, outcome: Committed, /) -> list[str]:
        """Return any summaries for the task log."""
        ...
