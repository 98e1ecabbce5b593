"""Applies the cutoff of closed periods, and records the times of a transaction's records."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from sqlalchemy import Connection

from ratchet.errors import RatchetError
from ratchet.features.times import cutoffs, event_times, time_ranges
from ratchet.ledger.rows import PipelineState, Transaction
from ratchet.ledger.work import SliceWork
from ratchet.protocol.hooks import AttemptHook, Commit, CommitHook
from ratchet.sinks.port import Delta, Sink, Taken, Touched
from ratchet.values.txids import Txids


class RecordTimes(AttemptHook):
    def describe(self, conn: Connection, row: Transaction, work: SliceWork) -> SliceWork:
        return replace(work, cutoff=cutoffs.applicable(self.spec, row.cutoff))

    def record_prepared(self, conn: Connection, row: Transaction) -> None:
        if not row.is_release:
            time_ranges.store_from_votes(conn, row)


class ClosedPeriods(CommitHook):
    def refusal(self, state: PipelineState) -> RatchetError | None:
        return cutoffs.refusal(self.spec, state)

    def begin(self, commit: Commit) -> None:
        self._contenders = Txids()

    def before_merge(self, commit: Commit, sink: Sink, delta: Delta, replaced: Touched | Taken | None) -> None:
        self._contenders |= cutoffs.contenders(commit.conn, commit.state, sink, delta, replaced)

    def record(self, commit: Commit) -> None:
        self._record([commit], self._contenders)

    def record_followers(self, commits: Sequence[Commit]) -> None:
        self._record(commits, Txids())

    def _record(self, commits: Sequence[Commit], contenders: Txids) -> None:
        event_times.record_commits(commits[0].conn, self.spec.event_column, [each.row for each in commits])
        for each in commits:
            cutoffs.record_commit(each.conn, self.spec, each.state, each.row, each.original or each.row, contenders)
