"""Records how each code version decodes and routes records, so that a replay can be compared with what it replaces."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, cast

from sqlalchemy import Connection, Executable, select
from sqlalchemy.dialects.postgresql import insert

from ratchet.ledger import record_erasures
from ratchet.ledger.baseline import EVERY_TOPIC, Baseline, Commit, Routes
from ratchet.ledger.prebuilt import Param, Prebuilt
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import code_versions, slices, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_repair_row
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.schema import renames
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.spec.stored_formats import to_json


def record(conn: Connection, spec: Pipeline, code_hash: str) -> None:
    """Store the spec's formats under its code version, unless they are already there."""
    routes = {
        each.source.title if spec.routes else EVERY_TOPIC: {
            "value": to_json(each.source.value),
            "key": to_json(each.source.key),
            "sinks": [sink.name for sink in each.sinks if not sink.derived_from],
        }
        for each in spec.routes or [spec]
    }
    _insert(conn, spec.name, code_hash, routes)


@Prebuilt
def _insert(pipeline: Param, code_hash: Param, routes: Param) -> Executable:
    statement = insert(code_versions).values(pipeline=pipeline, code_hash=code_hash, routes=routes)
    return statement.on_conflict_do_nothing()


def load(conn: Connection, pipeline: str, hashes: Collection[str]) -> dict[str, Routes]:
    return {row.code_hash: row.routes for row in _routes(conn, pipeline, list(hashes))}


@Prebuilt
def _routes(pipeline: Param, hashes: Param) -> Executable:
    c = code_versions.c
    return select(c.code_hash, c.routes).where(c.pipeline == pipeline, c.code_hash.in_(hashes))


def baseline(conn: Connection, spec: Pipeline, txid: int, slice_number: int) -> Baseline | None:
    """Describe the visible result of a slice, or return None if its transaction has none."""
    rows: list[Transaction] = []
    for row in Transaction.all(_commits(conn, spec.name, txid)):
        rows = [row] if row.releases is None else [*rows, row]
    if not rows:
        return None
    known = load(conn, spec.name, {row.code_hash for row in rows})
    commits = (Commit(known.get(row.code_hash), _columns(conn, spec, row), row.decoder_version) for row in rows)
    drift, votes = _vote(conn, spec.name, txid, rows[0].epoch, slice_number).first() or (None, None)
    writers = {sink: vote.get("writers", ()) for sink, vote in cast("dict[str, Any]", votes or {}).items()}
    return Baseline(
        tuple(commits), tuple(drift or ()), writers, bool(record_erasures.outdated(conn, spec.name, txid, txid))
    )


@Prebuilt
def _vote(pipeline: Param, txid: Param, epoch: Param, slice_number: Param) -> Executable:
    s = slices.c
    same_slice = s.pipeline == pipeline, s.txid == txid, s.epoch == epoch, s.slice == slice_number
    return select(s.drift, s.sinks).where(*same_slice)


@Prebuilt
def _commits(pipeline: Param, txid: Param) -> Executable:
    t = transactions.c
    query = select(transactions).where(
        t.pipeline == pipeline, t.txid == txid, t.state == State.COMMITTED, ~is_repair_row()
    )
    return query.order_by(t.revision)


def _columns(conn: Connection, spec: Pipeline, row: Transaction) -> dict[str, dict[str, str]]:
    result: dict[str, dict[str, str]] = {}
    for sink in sinks_of(spec):
        if sink.name != DEAD_LETTERS and (applied := (row.applied or {}).get(sink.name)):
            since = renames.load(conn, spec.name, sink)[cast(int, applied.get("renames", 0)) :]
            declarations = cast("list[str]", applied.get("columns", []))
            result[sink.name] = {renames.current_name(each.partition(" ")[0], since): each for each in declarations}
    return result
