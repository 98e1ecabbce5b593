"""The results of commits: each transaction's ranges and row counts, and the pipeline's watermark."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from sqlalchemy import select

from ratchet.ledger import announcements
from ratchet.ledger.connection import Ledger
from ratchet.ledger.requests import within
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import read_line
from ratchet.ledger.work import OffsetRange
from ratchet.protocol import plan
from ratchet.sinks.lookup import all_sinks_of
from ratchet.sinks.revisions.row_changes import RowChanges, combine
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline


@dataclass(frozen=True)
class Effect:
    """A committed transaction or revision. `rows` counts the rows of its delta by sink."""

    txid: int
    revision: int
    ranges: tuple[OffsetRange, ...]
    rows: Mapping[str, int]
    committed_at: datetime
    changes: Mapping[str, RowChanges] = field(default_factory=dict[str, RowChanges])
    """How a revision changed each sink's visible rows. It is empty for a load."""


@dataclass(frozen=True)
class Effects:
    """Committed transactions, in order.

    `watermark` maps each partition to the offset below which every record is committed or given up. Its keys are
    partition numbers, or `topic-partition` if the pipeline reads several topics.
    """

    pipeline: str
    transactions: tuple[Effect, ...]
    watermark: Mapping[str, int]


def _changes_of(row: Transaction) -> dict[str, RowChanges]:
    results = (row.applied or {}).items() if row.revision else ()
    return {sink: RowChanges.from_applied(applied) for sink, applied in results if sink != DEAD_LETTERS}


def combined_changes(spec: Pipeline, commits: Sequence[Effect | Transaction]) -> dict[str, RowChanges]:
    """Return the union of the revisions' changes, for each sink that one of them has written."""
    changes = [(each.txid, each.changes if isinstance(each, Effect) else _changes_of(each)) for each in commits]
    return {
        sink.name: combine(parts, is_keyed=bool(sink.key_columns))
        for sink in all_sinks_of(spec)
        if (parts := [(txid, by_sink[sink.name]) for txid, by_sink in changes if sink.name in by_sink])
    }


def changes_since(ledger: Ledger, spec: Pipeline, time: datetime) -> tuple[list[int], dict[str, list[str] | None]]:
    """Return the txids that were committed or revised from a time on, and each sink's changed dates."""
    c = transactions.c
    query = select(c.txid).where(c.pipeline == spec.name, c.committed_at >= time).distinct().order_by(c.txid)
    with ledger.snapshot() as conn:
        txids, changes = list(conn.scalars(query)), announcements.since(conn, spec.name, time)
    dates = announcements.dates_by_sink(changes or ())
    return txids, {sink.name: None if changes is None else dates.get(sink.name, []) for sink in spec.sinks}


def effects_of_commits(ledger: Ledger, pipeline: str, commits: Iterable[tuple[int, int]]) -> Effects:
    """Describe those of the given (txid, revision) pairs that are committed and not pruned, in order."""
    with ledger.snapshot() as conn:
        state = read_line(conn, pipeline)
        assert state is not None, "a foreign key guarantees the transaction's pipeline"
        wanted = {(txid, revision) for txid, revision in commits if state.pruned < txid <= state.head}
        _, reached = plan.reached(conn, state)
        is_single_topic = len(state.topics) == 1
        watermark = {
            str(p) if is_single_topic else state.topics.said(p): offset for p, offset in sorted(reached.items())
        }
        c, txids = transactions.c, sorted({txid for txid, _ in wanted})
        query = select(transactions).where(c.pipeline == pipeline, within(c.txid, txids)).order_by(c.txid, c.revision)
        rows = [row for row in Transaction.all(conn.execute(query)) if (row.txid, row.revision) in wanted]
        plans = plan.ranges_by_txid(conn, pipeline, txids)
        effects = [
            Effect(
                row.txid,
                row.revision,
                tuple(plans[row.txid]),
                {sink: int(str(applied["rows"])) for sink, applied in (row.applied or {}).items()},
                row.committed_at,
                _changes_of(row),
            )
            for row in rows
            if row.state == State.COMMITTED and row.committed_at is not None
        ]
    return Effects(pipeline, tuple(effects), watermark)
