"""Updates the gaps of sinks in a commit."""

from __future__ import annotations

from collections.abc import Sequence

from ratchet.features.gaps import sink_gaps
from ratchet.protocol.hooks import Commit, CommitHook


class SinkGaps(CommitHook):
    def record(self, commit: Commit) -> None:
        if commit.row.revision:
            sink_gaps.record_revision(commit.conn, self.spec, commit.state, commit.row, commit.applied)
        else:
            sink_gaps.track(commit.conn, self.spec, commit.state)

    def record_followers(self, commits: Sequence[Commit]) -> None:
        """A transaction that affects a gap joins no batch."""
