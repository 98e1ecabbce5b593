"""Gates: what a spec demands of staged data before it may be committed, asked once an epoch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import cast

from sqlalchemy import Connection, func, select, update

from ratchet.errors import Refused
from ratchet.ledger import history
from ratchet.ledger.connection import Ledger
from ratchet.ledger.records import record_erasures
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_row, move, read_transaction
from ratchet.logs import progress_step
from ratchet.protocol import owners
from ratchet.protocol.applied import newest_result, voted_of
from ratchet.protocol.gate_kinds import Answer, Gate, Prepared
from ratchet.protocol.skipping import for_transaction
from ratchet.protocol.votes import Voted, read_votes, rows_of
from ratchet.sinks import delta, stage
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.planning import by_index
from ratchet.sinks.port import Rows, Sink
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline


def judge(ledger: Ledger, spec: Pipeline, row: Transaction) -> None:
    """Ask every gate about a PREPARED epoch and store what they said; a no aborts the transaction.

    An epoch that has its verdict is not asked again. Raises Refused with the numbers of the gate that said no.
    """
    if row.state != State.PREPARED or row.verdict is not None or not spec.gates or row.is_erasure:
        return
    with ledger.snapshot() as conn:
        now = read_transaction(conn, row.pipeline, row.txid, row.revision)
        if _is_over(now, row):
            return
        erased = record_erasures.count(conn, spec.name, row.txid) if row.revision else 0
        skipping = frozenset(for_transaction(conn, spec, row.txid))
        prepared = replace(_prepared(conn, spec, row), erased=erased, skipping=skipping)
        said = ask_all(conn, spec, prepared)
    noes = [f"gate {name!r}: {numbers['why']}" for name, numbers in said.items() if not numbers["yes"]]
    with ledger.begin() as conn:
        now = read_transaction(conn, row.pipeline, row.txid, row.revision, lock=True)
        if _is_over(now, row):
            return
        if stage.is_lost(conn, sinks_of(spec), now):
            said, noes = {}, [stage.LOST]
        if noes:
            move(conn, now, State.ABORTED, who=row.run_id, why=noes[0], detail={"gates": said}, reason="; ".join(noes))
        else:
            conn.execute(update(transactions).where(is_row(now)).values(verdict=said))
            history.record(conn, now, who=row.run_id, move="verdict", detail={"gates": said})
    if noes:
        raise Refused(f"{row.pipeline}: {row} is aborted: {'; '.join(noes)}")


def ask_all(conn: Connection, spec: Pipeline, prepared: Prepared) -> dict[str, Answer]:
    """Return each gate's answer by its title."""
    return {gate.title: _ask(conn, cast(Gate, gate), prepared) for gate in spec.gates}


def _ask(conn: Connection, gate: Gate, prepared: Prepared) -> Answer:
    with progress_step(f"evaluating gate {gate.title!r}"):
        return gate.ask(conn, prepared)


def _is_over(now: Transaction, row: Transaction) -> bool:
    """Whether somebody was quicker, and perhaps the stages are gone; whoever goes on looks at the state again."""
    return now.state != State.PREPARED or now.epoch != row.epoch


def is_passed(spec: Pipeline, row: Transaction) -> bool:
    """Whether nothing is left to ask about the row's epoch: it has its verdict, or it needs none."""
    return not spec.gates or row.is_erasure or row.verdict is not None


def _prepared(conn: Connection, spec: Pipeline, row: Transaction) -> Prepared:
    votes = read_votes(conn, spec.name, row.txid, row.epoch)
    sinks = sinks_of(spec)
    relations = stage.relations(conn, sinks, row)
    # Writer by writer: what else stands under the txid will not be visible.
    written = {sink.name: (sink, rows_of(votes, sink.name, relations[sink.name], row.txid)) for sink in sinks}
    if row.is_partial:
        return _partial(conn, spec, row, votes, written)
    if row.releases is None:
        return Prepared(row.pipeline, row.txid, row.records or 0, written, spec.private)
    whole = newest_result(conn, spec.name, row.txid)
    assert whole is not None, "a release adds to what is committed"
    there = {sink.name: voted_of(conn, spec.name, sink, row.txid) for sink in sinks}
    before = {name: of.rows for name, of in there.items() if of}
    before[DEAD_LETTERS] -= row.records or 0
    return Prepared(row.pipeline, row.txid, whole.records or 0, written, spec.private, before)


def _partial(
    conn: Connection, spec: Pipeline, row: Transaction, votes: Sequence[Voted], written: Mapping[str, tuple[Sink, Rows]]
) -> Prepared:
    """Show only the new rows, and count those that stay."""
    is_kept = ~delta.is_among(owners.replaced_by(conn, row))
    new, before = dict[str, tuple[Sink, Rows]](), dict[str, int]()
    for name, (sink, rows) in written.items():
        carried = dict(filter(None, (sinks[name].carried for _, _, sinks in votes)))
        before[name] = sum(carried.values())
        writers = tuple(writer for writer in rows.writers if writer not in carried)
        new[name] = sink, replace(rows, writers=writers, count=rows.count - before[name])
        if sink.revises_in_place:
            kept = sink.rows_of(spec.name, row.txid).where(is_kept).subquery()
            with by_index(conn):
                before[name] += conn.execute(select(func.count()).select_from(kept)).scalar_one()
    return Prepared(row.pipeline, row.txid, row.records or 0, new, spec.private, before)
