"""Loads and replays an Append of 100 topics through the ledger, with generated rows in place of Kafka and Spark."""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import count

import numpy as np
import pyarrow as pa

from ratchet import Append, Json, Pipeline, Topic
from ratchet.ledger.connection import Ledger
from ratchet.ledger.topics import PER_TOPIC, LineTopic, Topics
from ratchet.ledger.work import Run, SliceWork, Tag, Vote
from ratchet.operate.replays import replay
from ratchet.protocol.begin import begin
from ratchet.protocol.begin_result import Begun
from ratchet.protocol.commit import commit
from ratchet.protocol.votes import cast_vote, take_try
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.writer import Into, Writer, vote_for
from ratchet.source.offsets import TopicOffsets

TOPICS, CUSTOMERS = 100, 50_000
INDEXES = "at", "customer", "_txid", "_partition, _offset"
_COLUMNS = "id bigint, customer int, amount bigint, city string, at timestamp"
SPEC = Pipeline(
    name="shop",
    source=Topic(None, pattern=r"shop_\d+", value=Json(_COLUMNS)),
    sinks=[Append("orders", columns=_COLUMNS, indexes=INDEXES), Append("unindexed", columns=_COLUMNS)],
    max_records=10**6,
    slice_records=10**6,
)


class History:
    """Each record's `at` is its number in seconds."""

    def __init__(self, ledger: Ledger):
        self._ledger, self._runs, self.records = ledger, count(), 0

    def load(self, records: int) -> int:
        """Commit one transaction, and return its txid."""
        self.records += records
        return self._run()

    def replay(self, txid: int) -> None:
        replay.ask(self._ledger, SPEC, txid, txid, "a benchmark", "benchmark", accept_loss=True)
        self._run()

    def _offsets(self, *_: object) -> TopicOffsets:
        topics = Topics(tuple(LineTopic(f"shop_{number:02}", f"id{number}") for number in range(TOPICS)))
        partitions = range(0, TOPICS * PER_TOPIC, PER_TOPIC)
        return TopicOffsets(topics, dict.fromkeys(partitions, 0), dict.fromkeys(partitions, self.records // TOPICS))

    def _run(self) -> int:
        ledger, number, sinks, now = self._ledger, next(self._runs), sinks_of(SPEC), datetime.now(UTC)
        begun = begin(ledger, SPEC, Run(SPEC.name, f"run_{number}"), self._offsets, lambda *_: False)
        assert isinstance(begun, Begun), begun.message
        work = take_try(ledger, SPEC, begun.claim, 0)
        assert isinstance(work, SliceWork), work.message
        rows = _rows(work, number)
        with Writer(Into(ledger.url, work.token, work.ranges, work.relations, work.source), Tag(0, 0), sinks) as writer:
            for sink in sinks[:-1]:
                writer.write(sink, rows)
            votes = {name: vote_for([written] if written.rows else []) for name, written in writer.finish().items()}
        vote = Vote(len(rows), work.ranges, votes, 0, {}, SPEC.code_hash, "history", {}, earliest=now, latest=now)
        cast_vote(ledger, SPEC, work.token, vote)
        commit(ledger, SPEC, begun.claim)
        return begun.claim.txid


def _rows(work: SliceWork, seed: int) -> pa.Table:
    partitions = np.concatenate([np.full(len(r), r.partition, np.int32) for r in work.ranges])
    offsets = np.concatenate([np.arange(r.from_offset, r.until_offset) for r in work.ranges])
    ids = offsets * TOPICS + partitions // PER_TOPIC
    customers = np.random.default_rng(seed).integers(CUSTOMERS, size=len(ids), dtype=np.int32)
    values = {"id": ids, "customer": customers, "amount": ids % 997 + seed}
    values["city"] = pa.array([f"city {number}" for number in range(50)]).take(customers % 50)
    values["at"] = pa.array(ids * 10**6, pa.timestamp("us", "UTC"))
    return pa.table({**values, "_partition": partitions, "_offset": offsets, "_n": np.zeros_like(partitions)})
