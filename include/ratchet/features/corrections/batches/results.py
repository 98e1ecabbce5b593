"""Checks the results of followers as a slice's writer, vote and gates would."""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportMissingTypeStubs=false

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from sqlalchemy import Connection

from ratchet.features.corrections.batches.selection import Follower
from ratchet.ledger.work import Vote
from ratchet.protocol import gates
from ratchet.protocol.gate_kinds import Answer, Prepared
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.port import Rows
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline

if TYPE_CHECKING:
    import pyarrow as pa

    from ratchet.sinks.batch_rows import BatchRows


@dataclass(frozen=True)
class Output:
    """What a job has computed of a follower: each sink's rows, and a vote that does not describe them yet."""

    rows: Mapping[str, pa.Table]
    vote: Vote


Computed = Sequence[tuple[Follower, Output]]


@dataclass(frozen=True, kw_only=True)
class Result:
    follower: Follower
    vote: Vote
    verdict: Mapping[str, Answer]


@dataclass(frozen=True)
class Results:
    """Consecutive followers that are ready to commit, and their rows by sink."""

    members: Sequence[Result]
    rows: Mapping[str, BatchRows]


class Unfit(Exception):
    """Some follower cannot be committed in this batch."""


def prepare(conn: Connection, spec: Pipeline, computed: Computed) -> Results:
    """Combine and check the rows. Raises Unfit, or the error of a row that no sink can hold."""
    from ratchet.sinks import batch_rows

    sinks, works = sinks_of(spec), [follower.work for follower, _ in computed]
    rows = {
        sink.name: batch_rows.combine(spec, sink, works, [output.rows.get(sink.name) for _, output in computed])
        for sink in sinks
    }
    if batch_rows.has_position_fault([*rows.values()]):
        raise Unfit("a record has repeated rows, or both a row and a dead letter")
    members: list[Result] = []
    for follower, output in computed:
        txid, votes = follower.txid, {name: each.votes[follower.txid] for name, each in rows.items()}
        vote = replace(output.vote, sinks=votes, dead_letters=votes[DEAD_LETTERS].rows)
        if vote.records != follower.basis.history[-1].records or vote.schemas:
            raise Unfit(f"transaction {txid} has other records or schemas than before")
        written = {sink.name: (sink, Rows(sink.home, txid, (), votes[sink.name].rows)) for sink in sinks}
        prepared = Prepared(spec.name, txid, vote.records, written, skipping=frozenset(follower.work.sink_starts))
        verdict = gates.ask_all(conn, spec, prepared)
        if not all(answer["yes"] for answer in verdict.values()):
            raise Unfit(f"transaction {txid} does not pass the gates")
        members.append(Result(follower=follower, vote=vote, verdict=verdict))
    return Results(members, rows)
