"""`ratchet prune`: delete old transactions from the ledger, without changing the sinks.

Runs are kept, so that a late or cleared task finds its transaction finished. Accepted losses and source generations are
kept too. A row in `prunes` records the deleted range and the hash that anchors the remaining history.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from sqlalchemy import (
    ColumnElement,
    Connection,
    Table,
    and_,
    delete,
    func,
    insert,
    literal_column,
    not_,
    select,
    text,
    tuple_,
    update,
)

from ratchet.errors import IllegalMove
from ratchet.ledger import history
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import Line, Prune
from ratchet.ledger.schema import (
    destinations,
    events,
    pipelines,
    prunes,
    ranges,
    replays,
    requests,
    slices,
    stages,
    steps,
    time_ranges,
    transactions,
    writers,
)
from ratchet.ledger.states import State
from ratchet.ledger.steps import delivered_until, published_until
from ratchet.ledger.transactions import is_unfinished, lock_pipeline, lock_rows
from ratchet.ledger.work import counted
from ratchet.operate.roles import check_owner
from ratchet.protocol.compact import old_until
from ratchet.sinks import retention
from ratchet.sinks.lookup import sinks_of
from ratchet.spec.pipeline import Pipeline

KEPT = 1_000
"""The number of recent transactions that are never pruned. A gate looks back at most this far."""
BATCH = 1_000
"""The number of transactions to delete in one database transaction."""
FIRST_SEEN = ranges.c.txid == literal_column("0")


@dataclass(frozen=True)
class Pruned:
    """The transactions `first` to `last` that were pruned, or would be in a dry run, with row counts by table."""

    pipeline: str
    first: int
    last: int
    rows: dict[str, int]
    dry_run: bool = False
    stranded: tuple[str, ...] = ()
    """The detached destinations that lack a pruned commit, and so can no longer catch up."""


def lines_of(result: Pruned) -> list[str]:
    """Format the result as command output."""
    rows = ", ".join(counted(count, table.removesuffix("s")) for table, count in result.rows.items())
    verb = "would be" if result.dry_run else "are"
    lines = [f"{result.pipeline}: transactions {result.first} to {result.last} {verb} pruned from the ledger: {rows}"]
    lines += [
        f"WARNING: {address} is detached and lacks pruned commits, so attaching it needs --anew or --from-here"
        for address in result.stranded
    ]
    return [*lines, "this was a dry run: nothing was changed"] if result.dry_run else lines


def prune(
    ledger: Ledger,
    spec: Pipeline,
    reason: str,
    who: str,
    say: Callable[[str], None] = lambda _: None,
    *,
    dry_run: bool = False,
) -> Pruned:
    """Prune the transactions that can no longer be replayed, except the newest.

    1. Under the commit lock, record the last txid to prune and the hash of the last pruned commit. From then on, only
       pruning reads those rows.
    2. Without the lock, delete them in batches, oldest first, and advance each partition's start past their ranges. If
       this is interrupted, the next prune continues it.

    Raises:
        IllegalMove: No transaction can be pruned.
        SettingsError: The caller does not own the ledger.
    """
    with ledger.begin(dry_run=dry_run) as conn:
        # Step 1
        check_owner(conn, "can prune a pipeline's history")
        progress = _start_prune(conn, spec, reason, who)
        stranded = _stranded(conn, progress)
    if dry_run:
        # Count after releasing the commit lock.
        with ledger.snapshot() as conn:
            counts = {table.name: _count(conn, table, progress) for table in (events, ranges, slices, transactions)}
        return Pruned(spec.name, progress.first_txid, progress.last_txid, counts, dry_run=True, stranded=stranded)
    with ledger.begin() as conn:
        # With stale statistics, PostgreSQL may scan a whole partition's ranges for each range's successor.
        conn.execute(text("analyze ratchet.ranges"))
    # Step 2
    while progress.finished_at is None:
        with ledger.begin() as conn:
            progress = _delete_batch(conn, progress.id)
        say(f"{spec.name}: pruned up to transaction {progress.reached:,} of {progress.last_txid:,}")
    return Pruned(spec.name, progress.first_txid, progress.last_txid, dict(progress.rows), stranded=stranded)


def newest(conn: Connection, pipeline: str) -> Prune | None:
    """Return the pipeline's latest prune, which may be unfinished."""
    query = select(prunes).where(prunes.c.pipeline == pipeline).order_by(prunes.c.id.desc()).limit(1)
    return Prune.one_or_none(conn.execute(query))


def _start_prune(conn: Connection, spec: Pipeline, reason: str, who: str) -> Prune:
    # A concurrent replay either commits first or finds that its transaction is too old.
    lock_rows(conn, spec.name)
    line = lock_pipeline(conn, spec.name)
    if line is None:
        raise IllegalMove(f"pipeline {spec.name} is not in the ledger yet")
    before = newest(conn, spec.name)
    if before is not None and before.finished_at is None:
        return before
    merges = any(sink.is_compacted for sink in sinks_of(spec))
    until = _last_prunable(conn, spec, line, merges=merges)
    if until <= line.pruned:
        raise IllegalMove(
            f"{spec.name}: no transaction after {line.pruned} can be pruned, so nothing was changed. A transaction is "
            f"kept while it is newer than keep_deltas, is not compacted, is among the newest {KEPT:,}, has Append "
            "rows that are yet to expire, or has unfinished or undelivered work."
        )
    values = {"pruned": until}
    if not merges:
        # Compaction never runs for this pipeline, so pruning sets the replay horizon.
        values |= {"compacted": max(line.compacted, until), "merged": max(line.merged, until)}
    conn.execute(update(pipelines).where(pipelines.c.pipeline == spec.name).values(values))
    border = history.first_commit(conn, spec.name, until + 1)
    assert border is not None, "the newest committed transaction stays"
    inserted = conn.execute(
        insert(prunes)
        .values(
            pipeline=spec.name,
            first_txid=line.pruned + 1,
            last_txid=until,
            last_commit=border.detail["previous_commit"],
            border=border.id,
            committed_before=border.at,
            reached=line.pruned,
            rows={},
            who=who,
            reason=reason,
        )
        .returning(prunes)
    )
    return Prune.one(inserted)


def _last_prunable(conn: Connection, spec: Pipeline, line: Line, *, merges: bool) -> int:
    """Return the highest txid that can be pruned."""
    c = transactions.c
    in_pipeline = c.pipeline == spec.name
    until = min(line.merged if merges else old_until(conn, line, line.compacted, spec.keep_deltas), line.head - KEPT)
    committed = (
        select(c.txid).where(in_pipeline, c.revision == 0, c.state == State.COMMITTED).order_by(c.txid.desc()).limit(1)
    )
    until = min(until, published_until(conn, line), delivered_until(conn, line))
    # Keep one commit, because it has the hash of the last pruned one.
    until = min(until, (conn.execute(committed).scalar_one_or_none() or 0) - 1)
    # Keep transactions with an unfinished revision, or with output that awaits cleanup.
    blockers = (
        select(func.min(c.txid)).where(in_pipeline, is_unfinished(), c.halted_at.is_(None)),
        select(func.min(writers.c.txid)).where(writers.c.pipeline == spec.name),
        select(func.min(stages.c.txid)).where(stages.c.pipeline == spec.name),
        # The run that gives up a queued replay records that in the transaction's history.
        select(func.min(replays.c.txid)).where(replays.c.pipeline == spec.name),
    )
    blocked_txids = [conn.execute(query).scalar_one() for query in blockers]
    # Expiry needs the commit times, which pruning deletes.
    expiring = [sink.table for sink in sinks_of(spec) if sink.expires_after is not None]
    expired = [retention.last_expired_txid(conn, spec.name, [table]) for table in expiring]
    return min([until, *(txid - 1 for txid in blocked_txids if txid is not None), *expired])


def _delete_batch(conn: Connection, number: int) -> Prune:
    """Delete the next batch of transactions. The last batch also deletes the commit events before the border."""
    progress = Prune.one_or_none(conn.execute(select(prunes).where(prunes.c.id == number).with_for_update()))
    if progress is None:
        raise IllegalMove("the pipeline was dropped while it was being pruned")
    if progress.finished_at is not None:
        return progress
    until = min(progress.reached + BATCH, progress.last_txid)
    rows = Counter(progress.rows)

    def take(table: Table, *where: ColumnElement[bool]) -> None:
        rows[table.name] += conn.execute(delete(table).where(*where)).rowcount

    for table in (transactions, slices):
        take(table, *_between(table, progress, progress.reached, until))
    conn.execute(delete(time_ranges).where(*_between(time_ranges, progress, progress.reached, until)))
    # Keep the commit that matches a destination's marker, and the later ones that await delivery.
    oldest_marker = (
        select(func.min(destinations.c.step)).where(destinations.c.pipeline == progress.pipeline).scalar_subquery()
    )
    conn.execute(delete(steps).where(*_between(steps, progress, progress.reached, until), steps.c.step < oldest_marker))
    rows[ranges.name] += _move_starts(conn, progress, until)
    take(ranges, *_between(ranges, progress, progress.reached, until))
    # Revisions are committed among later transactions, and their commits are part of the chain.
    chained = and_(history.IS_COMMIT, events.c.id > progress.border)
    take(events, *_between(events, progress, progress.reached, until), not_(chained))
    is_last = until == progress.last_txid
    if is_last:
        take(events, events.c.pipeline == progress.pipeline, history.IS_COMMIT, events.c.id < progress.border)
        # A run that has not settled still needs its request.
        c = requests.c
        obsolete = c.ended_at < progress.committed_before, c.until_txid <= until
        conn.execute(delete(requests).where(c.pipeline == progress.pipeline, *obsolete))
    finished = func.clock_timestamp() if is_last else None
    change = update(prunes).where(prunes.c.id == number).values(reached=until, rows=dict(rows), finished_at=finished)
    return Prune.one(conn.execute(change.returning(prunes)))


def _move_starts(conn: Connection, progress: Prune, until: int) -> int:
    """Move each partition's start to the end of its last range up to `until`, so that the ranges stay contiguous.

    Returns the number of start rows deleted.
    """
    c = ranges.c
    span = _between(ranges, progress, progress.reached, until)
    last = select(c.source, c.partition, func.max(c.until_offset)).where(*span).group_by(c.source, c.partition)
    ends = [tuple(row) for row in conn.execute(last)]
    if not ends:
        return 0
    conn.execute(text("set constraints ratchet.ranges_tile deferred"))
    partitions = [(source, partition) for source, partition, _ in ends]
    in_pipeline = c.pipeline == progress.pipeline
    deleted = conn.execute(
        delete(ranges).where(in_pipeline, FIRST_SEEN, tuple_(c.source, c.partition).in_(partitions))
    ).rowcount
    moved = update(ranges).where(*span, tuple_(c.source, c.partition, c.until_offset).in_(ends))
    conn.execute(moved.values(txid=0, from_offset=None))
    return deleted


def _between(table: Table, progress: Prune, after: int, until: int) -> tuple[ColumnElement[bool], ...]:
    return table.c.pipeline == progress.pipeline, table.c.txid > after, table.c.txid <= until


def _stranded(conn: Connection, progress: Prune) -> tuple[str, ...]:
    c = destinations.c
    lacking = select(steps.c.step).where(*_between(steps, progress, 0, progress.last_txid), steps.c.step > c.step)
    query = select(c.destination).where(c.pipeline == progress.pipeline, lacking.exists())
    return tuple(conn.execute(query.order_by(c.destination)).scalars())


def _count(conn: Connection, table: Table, progress: Prune) -> int:
    where = _between(table, progress, progress.reached, progress.last_txid)
    if table is events:
        # Commits go by their position in the hash chain, not by their txid.
        commits = and_(events.c.pipeline == progress.pipeline, history.IS_COMMIT, events.c.id < progress.border)
        where = (and_(*where, not_(history.IS_COMMIT)) | commits,)
    return conn.execute(select(func.count()).select_from(table).where(*where)).scalar_one()
