"""What destinations get: the rows of a step, the keys that steps have touched, or all that readers see."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from sqlalchemy import Connection, and_, exists, func, select

from ratchet.destinations import row_ids
from ratchet.destinations.content import Change, Content, Puts
from ratchet.destinations.direct import Staged
from ratchet.destinations.port import Destination, Mark
from ratchet.errors import StageMismatch
from ratchet.ledger import schema, steps
from ratchet.ledger.connection import driver_of
from ratchet.ledger.refusals import Skip
from ratchet.ledger.rows import DestinationRow, Line, StepRow, Transaction
from ratchet.ledger.schema import slices, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import read_line, read_transaction
from ratchet.ledger.work import counted
from ratchet.protocol.applied import voted_of
from ratchet.protocol.halt_report import command_for
from ratchet.protocol.resends import needs_all_keys
from ratchet.protocol.votes import SinkVote, Voted, read_votes, rows_of, vote_from_json
from ratchet.sinks import delta, erasures
from ratchet.sinks.port import Sink
from ratchet.spec.columns import Column


def whole(conn: Connection, sink: Sink, head: int, skips: Sequence[Skip] = ()) -> Content:
    """All rows of a sink that readers see, as a destination that is made anew gets them."""
    relation = sink.table if sink.key_columns else sink.home
    ids = tuple(skip.row for skip in skips)
    return Content(driver_of(conn), relation, head, sink.declared, added=sink.sent, key=sink.key_columns, skipped=ids)


def next_of(
    conn: Connection, of: DestinationRow, sink: Sink, destination: Destination, at: Mark
) -> tuple[Mark, Change | Puts | Staged] | None:
    """What comes after a mark, and the mark that it leads to; None where nothing does. `conn` is a snapshot.

    Of rows that are kept each it is the next step. Of keys it is all steps at once: the state is that after the last
    one of them. StageMismatch where it is not there any more.
    """
    step, line = steps.step_of(conn, of.pipeline, at.step + 1), read_line(conn, of.pipeline)
    if step is None or line is None:
        if line is not None and at.step < line.step:
            raise _gone(of, at.step, line)
        return None
    if step.txid <= line.pruned and not sink.key_columns:
        raise _undeliverable(of, step, "was pruned")
    if sink.is_direct:
        if erasures.among(conn, of.pipeline, step.txid, step.txid) and steps.is_abandoned(conn, step, of.destination):
            raise _undeliverable(of, step, "has erased rows, which its staged files would restore")
        row = read_transaction(conn, step.pipeline, step.txid, step.revision)
        staged = to_publish(conn, row, sink)
        # The replay of a voided transaction has nothing to replace.
        replaces = staged.replaces and (destination.can_revise or steps.has_earlier(conn, step))
        return Mark(step.step, step.token), replace(staged, replaces=replaces)
    if not sink.key_columns:
        return Mark(step.step, step.token), _without(_change(conn, step, sink, destination), of.skips)
    last = steps.step_of(conn, of.pipeline, line.step)
    if last is None or not steps.are_there(conn, of.pipeline, at.step, line.step):
        raise _gone(of, at.step, line)
    return Mark(last.step, last.token), _puts(conn, of, sink, line, at.step, last)


def staged_by(conn: Connection, row: Transaction, sink: Sink) -> Staged:
    """Return the files that the votes of a prepared or committed row name for a direct sink."""
    votes = [vote[sink.name] for _, _, vote in _votes_for(conn, row, sink)]
    manifests = tuple(manifest for vote in votes for manifest in vote.manifests)
    # A replay by a spec without the sink leaves its rows alone.
    replaces = row.revision > 0 and row.releases is None and bool(votes)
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


def _without(change: Change, skips: Sequence[Skip]) -> Change:
    ids = tuple(skip.row for skip in skips if row_ids.txid_of(skip.row) == change.txid)
    return replace(change, skipped=ids, rows=change.rows - change.count(ids)) if ids else change


def _change(conn: Connection, step: StepRow, sink: Sink, destination: Destination) -> Change:
    row = read_transaction(conn, step.pipeline, step.txid, step.revision)
    rows = rows_of(_votes_for(conn, row, sink), sink.name, sink.home, row.txid)
    if _is_superseded(conn, row, sink):
        # While it was detached a later revision has taken their place, whose step brings what came of them.
        rows = replace(rows, writers=(), count=0)
    is_whole = row.revision > 0 and row.releases is None and sink.name in (row.applied or {})
    # What cannot give way was not sent: of a transaction that was voided.
    replaces = is_whole and (destination.can_revise or steps.has_earlier(conn, step))
    written = driver_of(conn), rows.relation, row.txid, _fields(conn, step, sink)
    return Change(*written, row.revision, replaces, rows.count, rows.writers)


def _puts(conn: Connection, of: DestinationRow, sink: Sink, line: Line, after: int, last: StepRow) -> Puts:
    touching = _touching(conn, of.pipeline, sink, after, last.step)
    lost = min((one.txid for one in touching if one.txid <= line.compacted), default=None)
    if lost is not None:
        raise StageMismatch(
            f"{of.pipeline}: {of.destination} is at commit sequence number {after} of {last.step}, but the keys "
            f"changed by transaction {lost} are no longer known because the deltas up to {line.compacted} were "
            f"compacted; nothing was sent. Run `{_rebuild(of)}` to send the full state."
        )
    newest = {one.txid: one.revision for one in touching if not one.is_release}
    # Of what a later revision has replaced the keys are noted beside the deltas.
    there = [one for one in touching if one.revision >= newest.get(one.txid, 0)]
    writers = tuple(writer for one in there for vote in one.votes for writer in vote.writers)
    all_txids = tuple({one.txid: None for one in there})
    _check_deltas(conn, of, sink, all_txids, writers, sum(vote.rows for one in there for vote in one.votes))
    txids = tuple({one.txid: None for one in touching if needs_all_keys(conn, of, sink, one.txid, one.revision)})
    noted = voted_of(conn, of.pipeline, sink, touching[-1].txid) if touching else None
    fields = (noted and noted.columns) or sink.declared
    return Puts(
        driver_of(conn),
        sink.table,
        last.txid,
        fields,
        delta=sink.home,
        txids=txids,
        revised=tuple(sorted(set(all_txids) - set(txids))),
        skipped_deletions=tuple(row_ids.identity_of(skip.row) for skip in of.skips if not row_ids.txid_of(skip.row)),
        writers=writers,
        pipeline=of.pipeline,
        steps=(after, last.step),
        added=sink.sent,
        key=sink.key_columns,
        since=0 if sink.updates_keys else min(txids, default=0),
        # All deletions of a key have the same id, so the skip of one must not outlast its delivery.
        skipped=tuple(skip.row for skip in of.skips if row_ids.txid_of(skip.row) or skip.step > after),
    )


@dataclass(frozen=True)
class _Touching:
    """A step that has touched keys of a sink."""

    txid: int
    revision: int
    is_release: bool
    votes: Sequence[SinkVote]


def _touching(conn: Connection, pipeline: str, sink: Sink, after: int, last: int) -> list[_Touching]:
    """The steps behind `after` up to the last that were decided by a spec that has the sink, in their order.

    A step whose transaction was pruned is included, because it may have changed the sink.
    """
    t, s = transactions.c, slices.c
    of_epoch = (s.pipeline == t.pipeline, s.txid == t.txid, s.epoch == t.epoch, s.voted_at.is_not(None))
    votes = select(func.jsonb_agg(s.sinks[sink.name])).where(*of_epoch).scalar_subquery()
    n = schema.steps.c
    same = and_(t.pipeline == n.pipeline, t.txid == n.txid, t.revision == n.revision)
    query = select(n.txid, n.revision, t.releases, votes.label("votes"))
    query = query.outerjoin_from(schema.steps, transactions, same)
    mine = (n.pipeline == pipeline, n.step > after, n.step <= last, t.txid.is_(None) | t.applied.has_key(sink.name))
    return [
        _Touching(row.txid, row.revision, row.releases is not None, [*map(vote_from_json, row.votes or ())])
        for row in conn.execute(query.where(*mine).order_by(n.step))
    ]


def _check_deltas(
    conn: Connection, of: DestinationRow, sink: Sink, txids: Sequence[int], writers: Sequence[int], rows: int
) -> None:
    """StageMismatch where deltas have not as many rows as their votes say: a key that is not heard of would stay as it
    was.
    """
    found = delta.number_of(conn, sink, txids, writers)
    if found != rows:
        raise StageMismatch(
            f"{of.pipeline}: {of.destination}: {'.'.join(sink.home)} has {counted(found, 'row')} for the undelivered "
            f"transactions, but their votes record {rows:,} (see `ratchet verify`); nothing was sent. Run "
            f"`{_rebuild(of)}` to send the current state, or `{command_for('detach', of.pipeline, of.destination)}` to "
            "continue without the destination."
        )


def _fields(conn: Connection, step: StepRow, sink: Sink) -> tuple[Column, ...]:
    """The columns that rows were written with, whatever columns the spec of this very process has."""
    noted = voted_of(conn, step.pipeline, sink, step.txid)
    return (noted and noted.columns) or sink.declared


def _rebuild(of: DestinationRow) -> str:
    return command_for("attach", of.pipeline, of.destination, "--anew")


def _undeliverable(of: DestinationRow, step: StepRow, cause: str) -> StageMismatch:
    remedy = f"`{_rebuild(of)}` to rebuild the destination"
    if of.direct:
        remedy = f"`{command_for('attach', of.pipeline, of.destination, '--from-here')}` to continue without it"
    return StageMismatch(
        f"{of.pipeline}: {of.destination} lacks commit sequence number {step.step}, but its transaction {step.txid} "
        f"{cause}. Run {remedy}."
    )


def _gone(of: DestinationRow, step: int, line: Line) -> StageMismatch:
    return StageMismatch(
        f"{of.pipeline}: {of.destination} is at commit sequence number {step} of {line.step}, but a later entry is "
        f"missing from ratchet.steps. Run `{_rebuild(of)}` to rebuild the destination."
    )


def _is_superseded(conn: Connection, row: Transaction, sink: Sink) -> bool:
    """Whether a later revision of the whole has taken the place of what this one has brought."""
    c = transactions.c
    later = (c.pipeline == row.pipeline, c.txid == row.txid, c.revision > row.revision, c.releases.is_(None))
    # One of a spec without the sink has left there what it had.
    is_applied = c.state == State.COMMITTED, c.applied.has_key(sink.name)
    return conn.execute(select(exists().where(*later, *is_applied))).scalar_one()
