"""Applies the checks of mirrors in a commit."""

from __future__ import annotations

from collections.abc import Sequence

from ratchet.features.mirrors.source_changes import SourceChanges
from ratchet.protocol.hooks import Commit, CommitHook
from ratchet.sinks.port import Delta, Sink, Taken, Touched


class Mirrors(CommitHook):
    def begin(self, commit: Commit) -> None:
        self._changes = SourceChanges(commit.conn, self.spec, commit.state, commit.row)

    def prepare(self, commit: Commit, sink: Sink, delta: Delta) -> Delta:
        return self._changes.prepare(sink, delta)

    def before_merge(self, commit: Commit, sink: Sink, delta: Delta, replaced: Touched | Taken | None) -> None:
        self._changes.before_refold(sink, delta, replaced)

    def after_merge(self, commit: Commit, sink: Sink) -> None:
        self._changes.check(sink, commit.state.head if commit.row.revision else commit.row.txid)

    def record(self, commit: Commit) -> None:
        self._changes.record()

    def record_followers(self, commits: Sequence[Commit]) -> None:
        """A pipeline with mirrors has no batches."""
