"""The ledger queries of an ordinary run, listed so that they can be compiled before tasks are forked."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from sqlalchemy import Connection

from ratchet.ledger import fence, history, requests, steps, transactions, writers
from ratchet.ledger.database import channel
from ratchet.ledger.states import State
from ratchet.ledger.work import Run
from ratchet.protocol import claims, deadlines, failures, halts, plan, prepare, votes
from ratchet.protocol.offsets import generations
from ratchet.protocol.revisions import replays
from ratchet.protocol.times import time_ranges
from ratchet.sinks.schema import merge_rules
from ratchet.spec.pipeline import Pipeline


def common_queries(spec: Pipeline) -> list[Callable[[Connection], object]]:
    """Return calls for `statement_cache.precompile`. Only the types of their arguments matter."""
    name, run = spec.name, Run(spec.name, "run")
    line: Any = SimpleNamespace(pipeline=name, source=1, head=1, last_txid=1, step=1)
    row: Any = SimpleNamespace(pipeline=name, txid=1, revision=0, epoch=1, state=State.OPEN)
    return [
        lambda conn: channel.notify(conn, name),
        lambda conn: claims.binding_of(conn, run),
        lambda conn: claims.earlier_binding(conn, run),
        lambda conn: claims.unclaimed(conn, spec),
        lambda conn: deadlines.abort_overdue(conn, name),
        lambda conn: failures.last_error(conn, row),
        lambda conn: fence.read_slice(conn, name, 1, 1, 0),
        lambda conn: generations.ends(conn, name, 1),
        lambda conn: generations.lineages(conn, name, 1),
        lambda conn: generations.waiting(conn, line),
        lambda conn: halts.halt(conn, name),
        lambda conn: history.record(conn, row, who="", move="", detail={}),
        lambda conn: merge_rules.of_pipeline(conn, spec),
        lambda conn: plan.newest_until(conn, name, 1),
        lambda conn: plan.newest_until(conn, name, 1, 1),
        lambda conn: plan.ranges_of(conn, name, 1),
        lambda conn: plan.reached(conn, line),
        lambda conn: prepare.prepare_if_complete(conn, spec, row),
        lambda conn: replays.next_due(conn, name),
        lambda conn: requests.of_run(conn, name, run),
        lambda conn: steps.destinations_of(conn, name),
        lambda conn: steps.record(conn, row),
        lambda conn: time_ranges.store_from_votes(conn, row),
        lambda conn: transactions.lock_pipeline(conn, name),
        lambda conn: transactions.move_head(conn, name, 1),
        lambda conn: transactions.next_txid(conn, line),
        lambda conn: transactions.read_line(conn, name),
        lambda conn: transactions.read_transaction(conn, name, 1),
        lambda conn: transactions.read_transaction(conn, name, 1, lock=True),
        lambda conn: votes.read_votes(conn, name, 1, 1),
        lambda conn: writers.forget_all(conn, row),
        lambda conn: writers.registered(conn, [1]),
    ]
