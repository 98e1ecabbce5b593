"""Writes in bulk what a claim, an attempt and a commit would have stored for each follower."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from sqlalchemy import Connection, delete, insert, literal, select, tuple_, update

from ratchet.features.corrections.batches.results import Result, Results
from ratchet.features.times import time_ranges
from ratchet.ledger import history, row_chunks, steps
from ratchet.ledger.database.bulk import as_table, insert_all
from ratchet.ledger.history import Move
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import replays, slices, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_row
from ratchet.protocol import votes
from ratchet.sinks.port import Applied

_Applied = Mapping[str, Applied]


def store(conn: Connection, lead: Transaction, results: Results, applied: Mapping[int, _Applied]) -> list[Transaction]:
    """Return the committed rows. The caller holds the commit lock, and has committed the lead."""
    members, pipeline = results.members, lead.pipeline
    rows = _insert_revisions(conn, lead, [_own_columns(each, applied[each.follower.txid]) for each in members])
    times = {"tried_at": rows[0].opened_at, "voted_at": rows[0].prepared_at}
    insert_all(conn, slices, [_slice(each) | times for each in members])
    time_ranges.store_from_votes(conn, *rows)
    row_chunks.discard_sinks(conn, pipeline, rows[0].txid, rows[-1].txid, list(results.rows))
    for each in results.rows.values():
        each.store_chunks(conn)
    steps.record(conn, *rows)
    history.record_all(conn, [(row, [*_moves(lead, row, each)]) for row, each in zip(rows, members, strict=True)])
    entries = [each.follower.basis.entry.id for each in members]
    conn.execute(delete(replays).where(replays.c.pipeline == pipeline, replays.c.id.in_(entries)))
    return rows


def _own_columns(result: Result, applied: _Applied) -> dict[str, Any]:
    work = result.follower.work
    return {
        "txid": work.token.txid,
        "epoch": work.token.epoch,
        "txn_time": work.txn_time,
        "opened_at": result.follower.opened_at,
        "records": result.vote.records,
        "verdict": result.verdict or None,
        "applied": applied,
    }


def _insert_revisions(conn: Connection, lead: Transaction, own: list[dict[str, Any]]) -> list[Transaction]:
    """Copy the lead's row for each follower, and take the copies through the states that the ledger demands."""
    c, given = transactions.c, as_table(transactions, own)
    fixed = {"state": State.OPEN.value, "claim": 1, "claim_ended": True, "failures": 0}
    values = {**dict(c.items()), **dict(given.c.items()), **{name: literal(each) for name, each in fixed.items()}}
    copies = select(*(values | {"prepared_at": c.committed_at}).values()).join_from(transactions, given, is_row(lead))
    conn.execute(insert(transactions).from_select(list(values), copies))
    are_new = (
        c.txid.between(own[0]["txid"], own[-1]["txid"]),
        tuple_(c.pipeline, c.revision) == (lead.pipeline, lead.revision),
    )
    moving = update(transactions).where(*are_new)
    conn.execute(moving.values(state=State.PREPARED))
    rows = Transaction.all(conn.execute(moving.values(state=State.COMMITTED).returning(transactions)))
    return sorted(rows, key=lambda row: row.txid)


def _slice(result: Result) -> dict[str, Any]:
    token = result.follower.work.token
    key = {"pipeline": token.pipeline, "txid": token.txid, "epoch": token.epoch, "slice": token.slice}
    return (
        key | {"ranges": result.follower.basis.ranges, "try_number": token.try_number} | votes.columns_of(result.vote)
    )


def _moves(lead: Transaction, row: Transaction, result: Result) -> Iterator[Move]:
    who, vote = row.run_id, result.vote
    why = f"replays COMMITTED transaction {row.txid}{', accepting the loss of values' * row.may_lose_values}"
    asked = {"asked with": row.asked_code} if row.asked_code != row.code_hash else {}
    yield Move(who, State.OPEN, {"from": None, "why": why, "code": row.code_hash, **asked})
    yield Move(vote.application_id, "vote", votes.detail_of(result.follower.work.token, vote))
    yield Move(who, State.PREPARED, {"from": State.OPEN, "why": "all slices are done", "records": vote.records})
    if result.verdict:
        yield Move(who, "verdict", {"gates": result.verdict})
    yield Move(who, State.COMMITTED, {"from": State.PREPARED, "why": f"together with {lead}", "applied": row.applied})
