"""The followers' part in the database transaction that commits their lead."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from sqlalchemy import Connection

from ratchet.features.corrections.batches import ledger_rows, selection
from ratchet.features.corrections.batches.results import Results, Unfit
from ratchet.ledger import acknowledgements
from ratchet.protocol.applied import voted
from ratchet.protocol.hooks import Commit, CommitHook
from ratchet.sinks import row_counts
from ratchet.sinks.append_only import Kept
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.port import Applied, Delta, Followers, Sink
from ratchet.sinks.revisions import changed_keys
from ratchet.sinks.revisions.row_changes import UNCHANGED, RowChanges
from ratchet.sinks.totals import key_log
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline


class Exchange:
    """Call the methods in their order, and the first two for each sink."""

    def __init__(self, spec: Pipeline, results: Results):
        self._spec, self._results = spec, results
        self.txids = [each.follower.txid for each in results.members]
        self._applied: dict[int, dict[str, Applied]] = {txid: {} for txid in self.txids}

    def stage(self, conn: Connection, sink: Sink, delta: Delta) -> Delta:
        """Return the lead's delta with the followers' rows."""
        rows, first, last = self._results.rows[sink.name], self.txids[0], self.txids[-1]
        committed = tuple(voted(conn, self._spec.name, sink, first, last)) if delta.has_totals else ()
        counts = {txid: vote.rows for txid, vote in rows.votes.items()}
        return replace(delta, followers=Followers(staged=rows.stage(conn), rows=counts, committed=committed))

    def replace(self, conn: Connection, sink: Sink, delta: Delta) -> None:
        """Follow the sink's `replace`, in which a keyed sink has exchanged the rows of the whole batch."""
        if sink.name == DEAD_LETTERS:
            acknowledgements.forget_loaded(conn, self._spec.name, self.txids[0], self.txids[-1])
        assert isinstance(sink, Keyed | Kept), "other sinks have no batches"
        results = sink.note_followers(conn, delta) if isinstance(sink, Keyed) else sink.replace_followers(conn, delta)
        for txid, applied in results.items():
            self._applied[txid][sink.name] = applied

    def check(self, commit: Commit) -> None:
        """Raise Unfit if anything about a follower has changed since it was chosen. This needs the commit lock."""
        bases = selection.bases_of(commit.conn, self._spec, commit.state, commit.row, len(self.txids))
        if bases != [each.follower.basis for each in self._results.members]:
            raise Unfit("a queued replay has changed")

    def record(self, commit: Commit, hooks: Sequence[CommitHook]) -> None:
        """Commit the followers in the ledger, after their lead."""
        keyed = {sink.name for sink in self._spec.sinks if sink.derived_from}
        keyed |= {name for name, rows in self._results.rows.items() if rows.sink.key_columns}
        for name in keyed:
            common = _without_changes(commit.row.txid, commit.applied[name])
            for applied in self._applied.values():
                applied[name] = common | applied.get(name, {})
        rows = ledger_rows.store(commit.conn, commit.row, self._results, self._applied)
        commits = [
            Commit(conn=commit.conn, state=commit.state, row=row, original=basis.history[0], applied=applied)
            for row, basis, applied in zip(
                rows, (each.follower.basis for each in self._results.members), self._applied.values(), strict=True
            )
        ]
        for hook in hooks:
            hook.record_followers(commits)


def _without_changes(lead: int, net: Applied) -> Applied:
    """Return a follower's result in a keyed sink, given its lead's, which has the net change of the whole batch."""
    changes = UNCHANGED if RowChanges.from_applied(net).changed is False else RowChanges(counted_with=lead)
    same = {key: net[key] for key in ("columns", "renames") if key in net}
    zeros = {key: 0 for key in ("rows", changed_keys.COUNT, key_log.COUNT) if key in net}
    return {**same, **zeros, row_counts.KEY: dict[str, int](), **changes.to_applied()}
