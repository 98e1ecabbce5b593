"""The revision of each committed transaction that the sinks hold, and its row counts and checksums."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import lru_cache, partial
from itertools import groupby
from typing import Any

from sqlalchemy import ColumnElement, Connection, Executable, Row, Select, bindparam, func, select, text

from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.rows import PipelineState, Transaction
from ratchet.ledger.schema import slices, transactions
from ratchet.ledger.states import State
from ratchet.ledger.work import ChunkSum
from ratchet.protocol.votes import vote_from_json
from ratchet.sinks.checksum import MODULUS
from ratchet.sinks.port import KEPT, Sink, Voted
from ratchet.sinks.schema import renames
from ratchet.sinks.schema.renames import Rename

_FETCH_ROWS = 2_000
"""The number of ledger rows to fetch at a time."""


def newest_applied(conn: Connection, pipeline: str, txid: int) -> int | None:
    """Return the revision whose deltas the sinks hold, or None if nothing of the transaction was applied."""
    return conn.execute(_newest_applied(pipeline), {"txid": txid}).scalar_one()


@lru_cache(maxsize=256)
def _newest_applied(pipeline: str) -> Select[Any]:
    c = transactions.c
    return select(func.max(c.revision)).where(
        c.pipeline == pipeline, c.txid == bindparam("txid"), c.state == State.COMMITTED
    )


def last_committed(conn: Connection, state: PipelineState | None) -> int:
    """Return the last txid that is committed or pruned, or 0. The head itself may be voided."""
    if state is None:
        return 0
    query = select(func.max(transactions.c.txid)).where(*are_applied(state.pipeline, 1, state.head))
    return conn.scalar(query) or state.pruned


def newest_whole(conn: Connection, pipeline: str, txid: int, *states: State) -> Transaction | None:
    """Return the newest load or replay of all records that is in these states."""
    return Transaction.one_or_none(_newest(conn, pipeline, txid, states=states, whole=True))


def newest_result(conn: Connection, pipeline: str, txid: int) -> Transaction | None:
    """Return the newest commit that is not a release, and so has counted all of the transaction's records."""
    return Transaction.one_or_none(_newest(conn, pipeline, txid, states=(State.COMMITTED,), whole=False))


@Prebuilt
def _newest(pipeline: Param, txid: Param, *, states: Sequence[State], whole: bool) -> Executable:
    c = transactions.c
    query = select(transactions).where(c.pipeline == pipeline, c.txid == txid, c.releases.is_(None))
    query = query.where(c.periods.is_(None)) if whole else query
    return (query.where(c.state.in_(states)) if states else query).order_by(c.revision.desc()).limit(1)


def are_applied(pipeline: str, first: int | Param, last: int | Param) -> tuple[ColumnElement[bool], ...]:
    """Return the conditions that select applied revisions. Only the newest one's deltas are kept."""
    c = transactions.c
    return c.pipeline == pipeline, c.txid.between(first, last), c.state == State.COMMITTED, c.applied.is_not(None)


def voted(
    conn: Connection,
    pipeline: str,
    sink: Sink,
    first: int,
    last: int,
    before: datetime | None = None,
    revision: int | None = None,
) -> Iterator[Voted]:
    """Yield each transaction's committed totals for a sink, from the newest revision whose spec had the sink.

    A release, and a partial revision of an append-only sink, add and remove some rows. `before` and `revision` ignore
    later commits.
    """
    query = _select_votes(pipeline, sink.name, before, revision)
    renamed = renames.load(conn, pipeline, sink)
    # A cursor costs two more round trips.
    options = {} if first == last else {"yield_per": _FETCH_ROWS}
    rows = conn.execute(query, {"first": first, "last": last}, execution_options=options)
    for txid, revisions in groupby(rows, key=lambda row: row.txid):
        yield _sum(txid, list(revisions)[::-1], renamed)


@lru_cache(maxsize=256)
def _select_votes(pipeline: str, sink: str, before: datetime | None, revision: int | None) -> Executable:
    t, s = transactions.c, slices.c
    # A correlated subquery, because a join might scan all of the pipeline's slices.
    same_epoch = (s.pipeline == t.pipeline, s.txid == t.txid, s.epoch == t.epoch, s.voted_at.is_not(None))
    # Earlier releases stored an Upsert's list of deletions, which can be large.
    votes = select(func.jsonb_agg(s.sinks[sink].op("-")(text("'deletions'")))).where(*same_epoch).scalar_subquery()
    query = select(t.txid, t.revision, t.releases, t.applied[sink].label("applied"), votes.label("votes"))
    query = query.where(*are_applied(pipeline, bindparam("first"), bindparam("last"))).order_by(t.txid, t.revision)
    query = query if before is None else query.where(t.committed_at < before)
    return query if revision is None else query.where(t.revision <= revision)


def voted_of(conn: Connection, pipeline: str, sink: Sink, txid: int, revision: int | None = None) -> Voted | None:
    """Return one transaction's committed totals for a sink, or None if nothing of it was applied."""
    return next(voted(conn, pipeline, sink, txid, txid, revision=revision), None)


def _sum(txid: int, newest_first: Sequence[Row[*tuple[Any, ...]]], renamed: Sequence[Rename]) -> Voted:
    # A revision whose spec lacked the sink left its rows unchanged.
    revisions = [row for row in newest_first if row.applied] or newest_first[:1]
    is_full = [row.releases is None and "taken" not in (row.applied or {}) for row in revisions]
    revisions = revisions[is_full.index(True) if any(is_full) else -1 :: -1]
    parts = [_part(txid, row, renamed) for row in revisions]
    taken = [row.applied["taken"] for row in revisions if "taken" in (row.applied or {})]
    if len(parts) == 1 and not taken:
        return parts[0]
    rows = sum(part.rows for part in parts) - sum(each["rows"] for each in taken)
    checksum = sum(part.checksum for part in parts) - sum(int(each["checksum"]) for each in taken)
    return replace(parts[-1], rows=rows, checksum=checksum % MODULUS, parts=tuple(part for part in parts if part.rows))


def _part(txid: int, row: Row[*tuple[Any, ...]], renamed: Sequence[Rename]) -> Voted:
    """Return the rows that one commit has written."""
    applied: Mapping[str, Any] = row.applied or {}
    # A repair votes for every sink, but is applied only to some.
    votes = [vote_from_json(vote) for vote in row.votes or () if vote and applied]
    rows, checksum = sum(vote.rows for vote in votes), sum(vote.checksum for vote in votes)
    rows += applied[KEPT]["rows"] if KEPT in applied else 0
    sums = [vote.chunks for vote in votes if vote.rows or vote.carried]
    chunks = None if None in sums else ChunkSum.total(filter(None, sums))
    names = partial(renames.current_name, renames=renamed[int(applied.get("renames", 0)) :])
    return Voted(txid, rows, checksum % MODULUS, row.applied, names, row.revision, chunks=chunks)
