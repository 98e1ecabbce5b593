"""Selects the rows to deliver: those of one commit, the keys that several commits touched, or a whole sink."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from sqlalchemy import BigInteger, Connection, and_, column, exists, func, select

from ratchet.destinations import row_ids
from ratchet.destinations.content import Change, Content, Puts
from ratchet.destinations.direct import Staged
from ratchet.destinations.port import Destination, Mark
from ratchet.errors import StageMismatch
from ratchet.features.delivery.resends import needs_all_keys
from ratchet.ledger import destination_gaps, schema, steps
from ratchet.ledger.connection import driver_of
from ratchet.ledger.gaps import GapCause
from ratchet.ledger.records import record_erasures
from ratchet.ledger.refusals import Skip
from ratchet.ledger.rows import DestinationRow, PipelineState, StepRow, Transaction
from ratchet.ledger.schema import slices, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import read_line, read_transaction
from ratchet.ledger.work import counted
from ratchet.protocol.applied import voted_of
from ratchet.protocol.halt_report import command_for
from ratchet.protocol.votes import SinkVote, Voted, read_votes, rows_of, vote_from_json
from ratchet.sinks import catalog, delta, erasures, retention
from ratchet.sinks.port import KEPT, Rows, Sink
from ratchet.sinks.revisions.row_changes import RowChanges
from ratchet.sinks.schema.widening import with_stored_types
from ratchet.sinks.totals import key_log
from ratchet.spec.columns import Column
from ratchet.values.txids import Txids


def all_rows(conn: Connection, sink: Sink, head: int, skips: Sequence[Skip] = ()) -> Content:
    """Return all visible rows of a sink, for rebuilding a destination."""
    relation = sink.table if sink.key_columns else sink.home
    ids = tuple(skip.row for skip in skips)
    if catalog.was_rewritten(conn, relation):
        raise StageMismatch(f"{'.'.join(relation)} was rewritten concurrently; nothing was sent. Repeat the command.")
    fields = with_stored_types(conn, relation, sink.declared)
    return Content(driver_of(conn), relation, head, fields, added=sink.sent, key=sink.key_columns, skipped=ids)


def next_change(
    conn: Connection, target: DestinationRow, sink: Sink, destination: Destination, at: Mark
) -> tuple[Mark, Change | Puts | Staged] | None:
    """Return the next marker and the change that leads to it, or None if nothing is pending. `conn` is a snapshot.

    An append-only sink delivers one commit at a time. A keyed sink delivers all pending commits at once, because only
    its latest state exists. Raises StageMismatch if the data is no longer available.
    """
    step, state = steps.step_of(conn, target.pipeline, at.step + 1), read_line(conn, target.pipeline)
    if step is None or state is None:
        if state is not None and at.step < state.step:
            raise _missing_commit(target, at.step, state)
        return None
    if step.erased_from and not sink.key_columns:
        is_affected = sink.name in step.erased_from and destination.can_revise
        change = _remaining_rows(conn, target, step, sink, state) if is_affected else _no_rows(conn, step, sink)
        return Mark(step.step, step.token), change
    if step.txid <= state.pruned and not sink.key_columns:
        raise _undeliverable(target, step, "was pruned")
    if sink.is_direct:
        if erasures.affected_txids(conn, target.pipeline, step.txid, step.txid) and steps.is_abandoned(
            conn, step, target.destination
        ):
            raise _undeliverable(target, step, "has erased rows, which its staged files would restore")
        row = read_transaction(conn, step.pipeline, step.txid, step.revision)
        staged = to_publish(conn, row, sink)
        # The replay of a voided transaction has nothing to replace.
        replaces = staged.replaces and (destination.can_revise or steps.has_earlier(conn, step))
        return Mark(step.step, step.token), replace(staged, replaces=replaces)
    if not sink.key_columns and destination.can_revise and steps.is_erased_later(conn, step, sink.name):
        # The erasure delivers the transaction's remaining rows.
        return Mark(step.step, step.token), _no_rows(conn, step, sink)
    if not sink.key_columns:
        return Mark(step.step, step.token), _without_skipped(_change(conn, step, sink, destination), target.skips)
    last = steps.step_of(conn, target.pipeline, state.step)
    if last is None or not steps.are_there(conn, target.pipeline, at.step, state.step):
        raise _missing_commit(target, at.step, state)
    return Mark(last.step, last.token), _puts(conn, target, sink, state, at.step, last)


def check_backlog(conn: Connection, target: DestinationRow, sink: Sink, destination: Destination, at: Mark) -> None:
    """Raise StageMismatch if the ledger no longer has the data of a commit after `at`."""
    while pending := next_change(conn, target, sink, destination, at):
        at, change = pending
        if isinstance(change, Change):
            change.check_count()


def staged_by(conn: Connection, row: Transaction, sink: Sink) -> Staged:
    """Return the files that the votes of a prepared or committed row name for a direct sink."""
    votes = [vote[sink.name] for _, _, vote in _votes_for(conn, row, sink)]
    manifests = tuple(manifest for vote in votes for manifest in vote.manifests)
    # A replay by a spec without the sink leaves its rows alone.
    replaces = row.revision > 0 and not row.is_release and bool(votes)
    return Staged(row.txid, row.revision, manifests, sum(vote.rows for vote in votes), replaces)


def to_publish(conn: Connection, row: Transaction, sink: Sink) -> Staged:
    """Return the files of a committed row, or none if a later replay replaces them: they may have been lost."""
    return (
        Staged(row.txid, row.revision, (), 0, False) if _is_superseded(conn, row, sink) else staged_by(conn, row, sink)
    )


def _votes_for(conn: Connection, row: Transaction, sink: Sink) -> list[Voted]:
    """Return the row's votes, or none if its spec lacked the sink or it has repaired only other sinks."""
    if row.applied is not None and sink.name not in row.applied:
        return []
    return [vote for vote in read_votes(conn, row.pipeline, row.txid, row.epoch) if sink.name in vote[2]]


def _without_skipped(change: Change, skips: Sequence[Skip]) -> Change:
    ids = tuple(skip.row for skip in skips if row_ids.txid_of(skip.row) == change.txid)
    return replace(change, skipped=ids, rows=change.rows - change.count(ids)) if ids else change


def _no_rows(conn: Connection, step: StepRow, sink: Sink) -> Change | Staged:
    """Return a change that only moves the marker."""
    if sink.is_direct:
        return Staged(step.txid, step.revision, (), 0, False)
    return Change(
        conn=driver_of(conn),
        relation=sink.home,
        until=step.txid,
        fields=_fields(conn, step, sink),
        revision=step.revision,
        replaces=False,
        rows=0,
        writers=(),
    )


def _remaining_rows(
    conn: Connection, target: DestinationRow, step: StepRow, sink: Sink, state: PipelineState
) -> Change:
    """Return the change that replaces a transaction's rows with those that erasures have left in an Append."""
    if step.txid <= retention.last_expired_txid(conn, step.pipeline, [sink.table]):
        raise _undeliverable(target, step, "has expired from the sink")
    writer = column("_writer", BigInteger)
    by_writer = sink.rows_of(step.pipeline, step.txid).with_only_columns(writer, func.count()).group_by(writer)
    counts: dict[int, int] = {each: rows for each, rows in conn.execute(by_writer)}
    rows, fields = sum(counts.values()), sink.declared
    if step.txid > state.pruned and (committed := voted_of(conn, step.pipeline, sink, step.txid)):
        erased = erasures.sums_by_txid(conn, step.pipeline, sink.table, step.txid, step.txid)
        # The other rows keep their values in columns that have been removed since.
        rows, fields = committed.rows - erased[step.txid][0], committed.all_columns or fields
    written = driver_of(conn), sink.home, step.txid, with_stored_types(conn, sink.home, fields)
    return _without_skipped(Change(*written, step.revision, True, rows, tuple(counts)), target.skips)


def _change(conn: Connection, step: StepRow, sink: Sink, destination: Destination) -> Change:
    row = read_transaction(conn, step.pipeline, step.txid, step.revision)
    rows = rows_of(_votes_for(conn, row, sink), sink.name, sink.home, row.txid)
    fields = _fields(conn, step, sink)
    if row.is_partial and sink.name in (row.applied or {}):
        rows, fields = _remaining(conn, row, sink)
    if _is_superseded(conn, row, sink):
        # A later replay replaced these rows while the destination was detached. Its commit delivers the new ones.
        rows = replace(rows, writers=(), count=0)
    is_replay = row.revision > 0 and not row.is_release and sink.name in (row.applied or {})
    # The replay of a voided transaction has nothing to replace.
    replaces = is_replay and (destination.can_revise or steps.has_earlier(conn, step))
    written = driver_of(conn), rows.relation, row.txid, fields
    return Change(*written, row.revision, replaces, rows.count, rows.writers)


def _remaining(conn: Connection, row: Transaction, sink: Sink) -> tuple[Rows, tuple[Column, ...]]:
    """Return all rows that a partial revision leaves, and their columns, because destinations replace by txid."""
    committed = voted_of(conn, row.pipeline, sink, row.txid, row.revision)
    assert committed is not None, "the revision is committed"
    commits = (read_transaction(conn, row.pipeline, row.txid, part.revision) for part in committed.parts)
    rows = rows_of([vote for each in commits for vote in _votes_for(conn, each, sink)], sink.name, sink.home, row.txid)
    stored = catalog.columns(conn, sink.home)
    required = [{each.name for each in part.columns or () if not each.nullable} for part in committed.parts]
    columns = (
        replace(each, nullable=each.nullable or any(each.name not in names for names in required))
        for each in committed.all_columns
        if each.name in stored
    )
    return replace(rows, count=committed.rows), with_stored_types(conn, sink.home, tuple(columns))


def _puts(
    conn: Connection, target: DestinationRow, sink: Sink, state: PipelineState, after: int, last: StepRow
) -> Puts:
    commits = _keyed_commits(conn, target.pipeline, sink, after, last.step)
    compacted = state.compacted_in([sink.table])
    lost = min((commit.txid for commit in commits if commit.txid <= compacted), default=None)
    if lost is not None:
        raise StageMismatch(
            f"{target.pipeline}: {target.destination} is at commit sequence number {after} of {last.step}, but the "
            f"keys changed by transaction {lost} are no longer known because the deltas up to {state.compacted} were "
            f"compacted; nothing was sent. Run `{_rebuild_command(target)}` to send the full state."
        )
    # An attached destination whose recorded position is later has just been served by another process.
    if (target.step <= after or not target.is_attached) and after < record_erasures.cleared_step(conn, target.pipeline):
        raise StageMismatch(
            f"{target.pipeline}: {target.destination} is at commit sequence number {after}, before an erasure whose "
            f"keys are no longer known; nothing was sent. Run `{_rebuild_command(target)}` to send the full state."
        )
    newest = {commit.txid: commit.revision for commit in commits if not commit.adds_keys}
    # The keys of replaced revisions are logged separately from the deltas.
    current = [commit for commit in commits if commit.revision >= newest.get(commit.txid, 0)]
    writers = tuple(writer for commit in current for vote in commit.votes for writer in vote.writers)
    all_txids = tuple({commit.txid: None for commit in current})
    _check_deltas(conn, target, sink, all_txids, writers, sum(vote.rows for commit in current for vote in commit.votes))
    revised = Txids.of(commit.txid for commit in commits if commit.revision)
    gaps = [gap for gap in destination_gaps.missed(conn, target) if gap.txids & revised] if revised else []
    missed = destination_gaps.txids_of(gaps)
    whole = {each.txid for each in commits if needs_all_keys(conn, target, sink, each.txid, each.revision, missed)}
    # The changed keys of a batch's followers are in the log of its lead.
    txids = tuple({each.txid: None for each in commits if each.txid in whole or each.lead in whole})
    # A missed commit may have deleted keys, but a destination that was added later has never had them.
    outdated = destination_gaps.txids_of(gap for gap in gaps if gap.cause is not GapCause.ADDED)
    committed = voted_of(conn, target.pipeline, sink, commits[-1].txid) if commits else None
    fields = with_stored_types(conn, sink.table, (committed and committed.columns) or sink.declared)
    return Puts(
        driver_of(conn),
        sink.table,
        last.txid,
        fields,
        delta=sink.home,
        txids=txids,
        revised=tuple(sorted(set(all_txids) - set(txids))),
        skipped_deletions=tuple(
            row_ids.identity_of(skip.row) for skip in target.skips if not row_ids.txid_of(skip.row)
        ),
        missed=outdated if sink.derived_from else outdated & revised,
        has_erasures=steps.has_erasures(conn, target.pipeline, after, last.step),
        all_keys=bool(sink.derived_from and gaps),
        writers=writers,
        pipeline=target.pipeline,
        steps=(after, last.step),
        added=sink.sent,
        key=sink.key_columns,
        since=0 if sink.updates_keys else min(txids, default=0),
        # All deletions of a key have the same id, so the skip of one must not outlast its delivery.
        skipped=tuple(skip.row for skip in target.skips if row_ids.txid_of(skip.row) or skip.step > after),
    )


@dataclass(frozen=True)
class _KeyedCommit:
    """A commit that touched keys of a sink."""

    txid: int
    revision: int
    adds_keys: bool
    """Whether the keys of earlier revisions stay in the delta table, as after a release or for totals."""
    votes: Sequence[SinkVote]
    lead: int | None


def _keyed_commits(conn: Connection, pipeline: str, sink: Sink, after: int, last: int) -> list[_KeyedCommit]:
    """Return the commits with sequence numbers in (after, last] whose spec had the sink, in order.

    A commit whose transaction was pruned is included, because it may have changed the sink.
    """
    t, s = transactions.c, slices.c
    same_epoch = (s.pipeline == t.pipeline, s.txid == t.txid, s.epoch == t.epoch, s.voted_at.is_not(None))
    votes = select(func.jsonb_agg(s.sinks[sink.name])).where(*same_epoch).scalar_subquery()
    n = schema.steps.c
    same = and_(t.pipeline == n.pipeline, t.txid == n.txid, t.revision == n.revision)
    query = select(n.txid, n.revision, t.releases, votes.label("votes"), t.applied[sink.name].label("applied"))
    query = query.outerjoin_from(schema.steps, transactions, same)
    conditions = (
        n.pipeline == pipeline,
        n.step > after,
        n.step <= last,
        n.erased_from.is_(None),
        t.txid.is_(None) | t.applied.has_key(sink.name),
    )
    commits: list[_KeyedCommit] = []
    for row in conn.execute(query.where(*conditions).order_by(n.step)):
        written = [vote_from_json(vote) for vote in row.votes or () if vote]
        if row.applied and (kept := row.applied.get(KEPT)):
            written.append(SinkVote(tuple(kept["writers"]), kept["rows"], 0))
        if sink.derived_from and row.applied:
            written = [SinkVote((key_log.writer_of((row.txid, row.revision)),), row.applied.get(key_log.COUNT, 0), 0)]
        adds_keys = row.releases is not None or bool(sink.derived_from)
        lead = RowChanges.from_applied(row.applied or {}).counted_with
        commits.append(_KeyedCommit(row.txid, row.revision, adds_keys, written, lead))
    return commits


def _check_deltas(
    conn: Connection, target: DestinationRow, sink: Sink, txids: Sequence[int], writers: Sequence[int], rows: int
) -> None:
    """Raise StageMismatch unless the deltas have the voted number of rows. A missing key would never be updated."""
    actual = delta.count_rows(conn, sink, txids, writers)
    if actual == rows:
        return
    # The keys of erased rows are in the key log.
    erased = erasures.sums_by_txid(conn, target.pipeline, sink.table, min(txids), max(txids))
    if not 0 < rows - actual <= sum(erased[txid][0] for txid in txids if txid in erased):
        raise StageMismatch(
            f"{target.pipeline}: {target.destination}: {'.'.join(sink.home)} has {counted(actual, 'row')} for the "
            f"undelivered transactions, but the ledger records {rows:,} (see `ratchet verify`); nothing was sent. Run "
            f"`{_rebuild_command(target)}` to send the current state, or "
            f"`{command_for('detach', target.pipeline, target.destination)}` to continue without the destination."
        )


def _fields(conn: Connection, step: StepRow, sink: Sink) -> tuple[Column, ...]:
    """Return the columns that the rows were written with, which may differ from those in this process's spec."""
    committed = voted_of(conn, step.pipeline, sink, step.txid)
    if committed:
        committed = next((part for part in committed.parts if part.revision == step.revision), committed)
    return with_stored_types(conn, sink.home, (committed and committed.columns) or sink.declared)


def _rebuild_command(target: DestinationRow) -> str:
    return command_for("attach", target.pipeline, target.destination, "--anew")


def _undeliverable(target: DestinationRow, step: StepRow, cause: str) -> StageMismatch:
    remedy = f"`{_rebuild_command(target)}` to rebuild the destination"
    if target.direct:
        remedy = f"`{command_for('attach', target.pipeline, target.destination, '--from-here')}` to continue without it"
    return StageMismatch(
        f"{target.pipeline}: {target.destination} lacks commit sequence number {step.step}, but its transaction "
        f"{step.txid} {cause}. Run {remedy}."
    )


def _missing_commit(target: DestinationRow, step: int, state: PipelineState) -> StageMismatch:
    return StageMismatch(
        f"{target.pipeline}: {target.destination} is at commit sequence number {step} of {state.step}, but a later "
        f"entry is missing from ratchet.steps. Run `{_rebuild_command(target)}` to rebuild the destination."
    )


def _is_superseded(conn: Connection, row: Transaction, sink: Sink) -> bool:
    """Return whether a later replay has replaced this revision's rows."""
    c = transactions.c
    later = (c.pipeline == row.pipeline, c.txid == row.txid, c.revision > row.revision, c.releases.is_(None))
    # A replay whose spec lacked the sink left its rows unchanged.
    is_applied = c.state == State.COMMITTED, c.applied.has_key(sink.name)
    return conn.execute(select(exists().where(*later, *is_applied))).scalar_one()
