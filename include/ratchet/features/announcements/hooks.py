"""Adds each commit to the outbox of asset events."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ratchet.features.announcements import dates
from ratchet.ledger import announcements
from ratchet.ledger.announcements import Dates
from ratchet.protocol.hooks import Commit, CommitHook
from ratchet.sinks.port import Delta, Sink
from ratchet.sinks.revisions import row_changes
from ratchet.spec.pipeline import DEAD_LETTERS


class Announcements(CommitHook):
    def begin(self, commit: Commit) -> None:
        self._dates: dict[str, Dates] = {}

    def before_write(self, commit: Commit, sink: Sink, delta: Delta) -> None:
        if not commit.row.revision:
            self._dates[sink.name] = dates.of_load(commit.conn, self.spec, sink, delta)

    def before_decision(self, commit: Commit) -> None:
        if commit.row.revision:
            return
        # Totals measure their own changes. The history keeps those of revisions only.
        for name, applied in commit.applied.items():
            if row_changes.KEY in applied:
                self._dates[name] = dates.of_result(applied)
                del applied[row_changes.KEY]

    def record(self, commit: Commit) -> None:
        announce(commit, self._dates)

    def record_followers(self, commits: Sequence[Commit]) -> None:
        changes = [(_dates(each, {}), each.row.txid, each.row.revision) for each in commits]
        announcements.add_all(commits[0].conn, self.spec.name, changes)


def announce(commit: Commit, loaded: Mapping[str, Dates]) -> None:
    announcements.add(commit.conn, commit.row.pipeline, _dates(commit, loaded), commit.row.txid, commit.row.revision)


def _dates(commit: Commit, loaded: Mapping[str, Dates]) -> dict[str, Dates]:
    """Return the dates that a load has found, or else those in the commit's result."""
    return {
        name: loaded[name] if name in loaded else dates.of_result(applied)
        for name, applied in commit.applied.items()
        if name != DEAD_LETTERS
    }
