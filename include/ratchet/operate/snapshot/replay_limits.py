"""Why transactions can no longer be replayed, for thousands at a time.

`protocol.revise` enforces the ledger's limits, at a cost of several queries per transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property

from sqlalchemy import ColumnElement, Connection, case, func, or_, select

from ratchet.errors import NotRevisable
from ratchet.ledger import topic_rows
from ratchet.ledger.rows import Line
from ratchet.ledger.schema import losses, ranges, topics
from ratchet.operate.snapshot.versions import Summary, is_selected
from ratchet.protocol.revise import check_sent
from ratchet.sinks import erasures, retention
from ratchet.sinks.lookup import sinks_of
from ratchet.source.offsets import TopicOffsets
from ratchet.spec.pipeline import Pipeline

Offsets = Callable[[Line], TopicOffsets | None]
"""Returns the current offsets of a pipeline's topics, or None if Kafka is unavailable."""


class ReplayLimits:
    """A pipeline's limits in one snapshot. Kafka is contacted once, and only if the ledger allows some replay."""

    def __init__(
        self, conn: Connection, spec: Pipeline, line: Line, offsets: Offsets | None = None, allow_repairs: bool = False
    ):
        self.conn, self.spec, self.line = conn, spec, line
        self.offsets, self.allow_repairs = offsets, allow_repairs
        self.kafka_checked = False

    def reasons(self, txids: Sequence[int], results: Mapping[int, Summary]) -> dict[int, str]:
        """Return a reason for each of the sorted txids that cannot be replayed. Voided ones have no result."""
        if not txids:
            return {}
        conn, name = self.conn, self.spec.name
        erased = erasures.affected_txids(conn, name, txids[0], txids[-1])
        expired = retention.last_expired_txid(conn, name, [sink.table for sink in sinks_of(self.spec)])
        expired_anywhere = retention.in_any_sink(conn, name)
        # Committers and destinations treat all committed transactions alike, and all voided ones.
        examples = {txid in results: txid for txid in txids}
        is_final = {is_committed: self._is_final(txid) for is_committed, txid in examples.items()}
        reasons: dict[int, str] = {}
        for txid in txids:
            is_complete = txid in results and not results[txid].missing_sinks
            if txid <= self.line.compacted:
                reasons[txid] = "the deltas were merged after keep_deltas"
            elif txid <= (expired if is_complete else expired_anywhere):
                reasons[txid] = "expired rows would come back"
            elif txid in erased:
                reasons[txid] = "erased rows would come back"
            elif is_final[txid in results]:
                reasons[txid] = "a committer or destination is not revisable"
        if others := [txid for txid in txids if txid not in reasons]:
            reasons |= dict.fromkeys(self._deleted(others), "Kafka no longer has all the records")
        return reasons

    def _is_final(self, txid: int) -> bool:
        try:
            return bool(check_sent(self.conn, self.spec, txid)) and not self.allow_repairs
        except NotRevisable:
            return True

    @cached_property
    def _beginning(self) -> dict[int, int]:
        # Only reading a compacted topic shows which records it still has.
        offsets = self.offsets(self.line) if self.offsets and not self.spec.source.compacted else None
        current = (each for each in self.line.topics if not each.left)
        if offsets is None or any(offsets.topics.ids.get(each.name) != each.topic_id for each in current):
            return {}
        self.kafka_checked = True
        return offsets.beginning

    def _deleted(self, txids: Sequence[int]) -> Sequence[int]:
        r, lost = ranges.c, losses.c
        conditions: list[ColumnElement[bool]] = [topics.c.topic_id.not_in([each.topic_id for each in self.line.topics])]
        if self._beginning:
            # A replay does not read the offsets whose loss was accepted.
            same = (lost[name] == r[name] for name in ("pipeline", "txid", "source", "partition"))
            accepted = select(func.max(lost.until_offset)).where(*same).scalar_subquery()
            deleted_until = func.least(case(self._beginning, value=r.partition, else_=0), r.until_offset)
            conditions.append(func.coalesce(accepted, r.from_offset) < deleted_until)
        query = select(r.txid).distinct().join(topics, topic_rows.is_of(ranges))
        query = query.where(r.pipeline == self.spec.name, is_selected(r.txid, txids), or_(*conditions))
        return self.conn.execute(query).scalars().all()
