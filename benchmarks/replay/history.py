"""Commits a long history of small transactions, with generated rows in place of Spark jobs."""

from __future__ import annotations

from datetime import UTC, datetime

import numpy as np
import pyarrow as pa

from benchmarks.backlog import Backlog, account
from ratchet import Pipeline
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import Run, SliceWork, Tag, Vote
from ratchet.protocol.begin import begin
from ratchet.protocol.begin_result import Begun
from ratchet.protocol.commit import commit
from ratchet.protocol.votes import cast_vote, take_try
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.writer import Into, Writer, vote_for
from ratchet.source.kafka import Kafka


def commit_totals(ledger_url: str, spec: Pipeline, backlog: Backlog) -> None:
    """Load the backlog into the spec's Accumulate, in transactions of `backlog.cap` records."""
    with Kafka(backlog.kafka) as client:
        offsets = client.offsets(spec.source)
    with Ledger(ledger_url) as ledger:
        for number in range(backlog.records // backlog.cap):
            run = Run(spec.name, f"history_{number}")
            begun = begin(ledger, spec, run, lambda *_: offsets, lambda *_: True, backlog.cap)
            assert isinstance(begun, Begun), begun.message
            work = take_try(ledger, spec, begun.claim, 0)
            assert isinstance(work, SliceWork), work.message
            cast_vote(ledger, spec, work.token, _write(ledger_url, spec, backlog, work))
            commit(ledger, spec, begun.claim)


def _write(ledger_url: str, spec: Pipeline, backlog: Backlog, work: SliceWork) -> Vote:
    partitions = np.concatenate([np.full(len(r), r.partition, np.int32) for r in work.ranges])
    offsets = np.concatenate([np.arange(r.from_offset, r.until_offset) for r in work.ranges])
    _, accounts, _, scores = backlog.fields(offsets * backlog.partitions + partitions)
    values = {"account": [account(number) for number in accounts], "score": scores.astype(np.int32)}
    rows = pa.table({**values, "_partition": partitions, "_offset": offsets, "_n": np.zeros_like(partitions)})
    sinks, now = sinks_of(spec), datetime.now(UTC)
    with Writer(Into(ledger_url, work.token, work.ranges, work.relations, work.source), Tag(0, 0), sinks) as writer:
        writer.write(sinks[0], rows)
        votes = {name: vote_for([written] if written.rows else []) for name, written in writer.finish().items()}
    return Vote(len(rows), work.ranges, votes, 0, {}, spec.code_hash, "history", {}, earliest=now, latest=now)
