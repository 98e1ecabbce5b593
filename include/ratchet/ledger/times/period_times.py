"""The times of the records that transactions have loaded, by the column that closes periods.

Votes report them without late records and other dead letters of the source, which are in no period.
"""

from __future__ import annotations

from sqlalchemy import ColumnElement, Connection, and_, cast, exists, select
from sqlalchemy.dialects.postgresql import INT8MULTIRANGE
from sqlalchemy.dialects.postgresql.ranges import MultiRange, Range

from ratchet.ledger.schema import heads, pipelines, slices, transactions
from ratchet.ledger.states import State
from ratchet.ledger.times.cutoff import Cutoff
from ratchet.ledger.transactions import is_erasure_row
from ratchet.values.time_spans import Spans, merged, to_micros
from ratchet.values.txids import Txids

NO_START, NO_END = -(2**63), 2**63
ALL_TIMES: Spans = ((NO_START, NO_END),)
_T, _S = transactions.c, slices.c


def loaded(conn: Connection, pipeline: str, column: str, txids: Txids, revision: int = 0) -> Spans:
    """Return spans that contain the records of these transactions, in all their commits from `revision` on."""
    if not txids:
        return ()
    is_vote = and_(_S.pipeline == _T.pipeline, _S.txid == _T.txid, _S.epoch == _T.epoch, _S.records > 0)
    query = select(_T.cutoff, _S.event_times).join(slices, is_vote)
    spans: list[tuple[int, int]] = []
    for stored, vote in conn.execute(
        query.where(_is_commit(pipeline, txids), _T.revision >= revision, ~is_erasure_row())
    ):
        cutoff = Cutoff.from_json(stored)
        start = to_micros(cutoff.time) if cutoff and cutoff.column == column else NO_START
        # A vote from before this column closed periods may have measured it as event_time.
        measured = (each["spans"] for each in (vote and vote.get("periods"), vote) if each and each["column"] == column)
        spans += ((max(first, start), last) for first, last in next(measured, ALL_TIMES) if last >= start)
    # Read last, because a prune sets it before it deletes any votes.
    pruned = conn.execute(select(pipelines.c.pruned).where(pipelines.c.pipeline == pipeline)).scalar_one()
    return ALL_TIMES if pruned and txids.first <= pruned else merged(spans)


def with_successors(conn: Connection, pipeline: str, txids: Txids) -> Txids:
    """Add all later transactions if one of these was revised, since their duplicates may have gained or lost a key."""
    is_revised = exists().where(_is_commit(pipeline, txids), _T.revision > 0)
    head = conn.scalar(select(heads.c.txid).where(heads.c.pipeline == pipeline, is_revised))
    return txids | Txids.between(txids.first, head) if head else txids


def _is_commit(pipeline: str, txids: Txids) -> ColumnElement[bool]:
    ranges = cast(MultiRange(Range(first, last + 1) for first, last in txids.ranges), INT8MULTIRANGE)
    is_listed = _T.txid.between(txids.first, txids.last) & _T.txid.bool_op("<@")(ranges)
    return and_(_T.pipeline == pipeline, is_listed, _T.state == State.COMMITTED)
