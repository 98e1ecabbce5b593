"""The offsets that finished transactions were read from, and whether Kafka still has them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import takewhile

from sqlalchemy import Connection, func, select
from sqlalchemy.dialects.postgresql import aggregate_order_by

from ratchet.ledger import schema, topic_rows
from ratchet.ledger.requests import is_selected
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_whole_row
from ratchet.ledger.work import OffsetRange
from ratchet.protocol.offsets import generations
from ratchet.protocol.plan import read_ranges
from ratchet.source.kafka import Kafka
from ratchet.source.offsets import KnownLogs
from ratchet.source.port import Origin
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.subscription import Subscription


@dataclass(frozen=True)
class Input:
    """The input of a transaction's current result, which excludes accepted losses. `records` is None if voided."""

    txid: int
    txn_time: datetime
    records: int | None
    slices: tuple[tuple[OffsetRange, ...], ...]
    dead_letters: int

    @property
    def ranges(self) -> tuple[OffsetRange, ...]:
        return tuple(each for part in self.slices for each in part)

    @property
    def offsets(self) -> int:
        return sum(map(len, self.ranges))


@dataclass(frozen=True)
class Generation:
    """The logs of one source generation. Offsets can repeat between generations."""

    known: KnownLogs
    ends: Mapping[int, int]
    compacted: bool

    @property
    def origins(self) -> dict[str, Origin]:
        return {name: Origin(0, topic_id, self.compacted) for name, topic_id in self.known.topics.ids.items()}

    def retained(self, kafka: Kafka, inputs: Sequence[Input]) -> list[Input]:
        """Select the transactions whose offsets are all in the logs that they were planned for."""
        ids, planned = kafka.ids({r.topic for each in inputs for r in each.ranges}), self.known.topics.ids
        names = tuple(sorted(name for name in ids if ids[name] == planned.get(name)))
        if not names:
            return [each for each in inputs if not each.ranges]
        now = kafka.offsets(Subscription(names, compacted=self.compacted), known=self.known)

        def is_retained(r: OffsetRange) -> bool:
            end = min(now.same(r.partition, r.until_offset), self.ends.get(r.partition, r.until_offset))
            return end == r.until_offset and now.beginning[r.partition] <= r.from_offset

        return [each for each in inputs if all(map(is_retained, each.ranges))]


def load_inputs(conn: Connection, spec: Pipeline, txids: Sequence[int]) -> tuple[Generation, list[Input]] | None:
    """Load the leading transactions that share a source generation. Returns None if all were pruned."""
    name, t, s, r = spec.name, schema.transactions.c, schema.slices.c, schema.ranges.c
    cut = select(func.jsonb_agg(aggregate_order_by(s.ranges, s.slice)))
    cut = cut.where(s.pipeline == t.pipeline, s.txid == t.txid, s.epoch == t.epoch)
    dead_letters = cut.with_only_columns(func.sum(s.dead_letters)).label("dead_letters")
    source_of = select(func.max(r.source)).where(r.pipeline == t.pipeline, r.txid == t.txid).label("source")
    query = (
        select(t.txid, t.txn_time, t.state, t.records, cut.label("cut"), dead_letters, source_of)
        .where(t.pipeline == name, is_selected(t.txid, txids), is_whole_row())
        .where((t.revision == 0) | (t.state == State.COMMITTED))
    )
    newest = list({row.txid: row for row in conn.execute(query.order_by(t.txid, t.revision))}.values())
    if not newest:
        return None
    source: int = newest[0].source
    topics, inputs = topic_rows.of_source(conn, name, source), list[Input]()
    for row in takewhile(lambda row: row.source == source, newest):
        records = row.records if row.state == State.COMMITTED else None
        parts: list[list[list[int]]] = row.cut if row.cut and records != 0 else []
        slices = tuple(tuple(filter(len, read_ranges(topics, part))) for part in parts)
        inputs.append(Input(row.txid, row.txn_time, records, slices, int(row.dead_letters or 0)))
    known = KnownLogs(topics, generations.lineages(conn, name, source))
    return Generation(known, generations.ends(conn, name, source) or {}, spec.source.compacted), inputs
