"""Chooses the followers of a claimed replay.

They are the next queued replays whose transactions have the same history as the lead's, so they share its baseline, row
limits and cutoff.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import takewhile
from typing import Any

from sqlalchemy import Connection, func, select

from ratchet.features.corrections.eligibility import Eligibility
from ratchet.features.gaps import sink_gaps
from ratchet.features.kept import keeping
from ratchet.features.row_checks import row_limits
from ratchet.ledger import schema, steps
from ratchet.ledger.records import kept
from ratchet.ledger.records.manifest import Manifest
from ratchet.ledger.rows import PipelineState, Replay, Transaction
from ratchet.ledger.states import State
from ratchet.ledger.work import SMALL_OFFSETS, SliceToken, SliceWork
from ratchet.protocol import code_versions, skipping, votes
from ratchet.protocol.gate_kinds import Condition
from ratchet.protocol.hooks import AttemptHook
from ratchet.protocol.offsets import route_rules
from ratchet.protocol.plan import read_ranges
from ratchet.sinks.lookup import all_sinks_of, sinks_of
from ratchet.spec.change_streams import is_from_connector
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline

MAX_TRANSACTIONS = 100
MAX_OFFSETS = 50_000
"""This bounds the rows in the task's memory, and the time for which their commit holds the lock."""


@dataclass(frozen=True, kw_only=True)
class Basis:
    """What the ledger has of a queued replay. A follower is committed only if this has not changed."""

    entry: Replay
    history: tuple[Transaction, ...]
    """The load and its replays."""
    ranges: list[list[int]]
    drift: tuple[Mapping[str, Any], ...]
    manifest: Manifest | None

    @property
    def offsets(self) -> int:
        return sum(until - start for _, start, until in self.ranges)


@dataclass(frozen=True, kw_only=True)
class Follower:
    basis: Basis
    work: SliceWork
    opened_at: datetime

    @property
    def txid(self) -> int:
        return self.work.token.txid


def is_possible(spec: Pipeline) -> bool:
    """Whether nothing in the spec needs each transaction's commit by itself."""
    return not (
        spec.committers
        or spec.timeout_seconds
        or spec.source.reader == "spark"
        or any(isinstance(gate, Condition) for gate in spec.gates)
        or any(is_from_connector(branch.source) for branch in spec.branches)
        or any(sink.is_direct or sink.brings_table for sink in sinks_of(spec))
    )


def followers_of(
    conn: Connection,
    spec: Pipeline,
    state: PipelineState,
    lead: Transaction,
    wanted: Container[int],
    hooks: Sequence[AttemptHook],
) -> list[Follower]:
    """Return the followers among the `wanted` transactions. `conn` is a snapshot."""
    now = conn.execute(select(func.now())).scalar_one()
    bases = list(takewhile(lambda each: each.entry.txid in wanted, bases_of(conn, spec, state, lead, MAX_TRANSACTIONS)))
    if not bases or lead.claim_ended or lead.imports_hash != code_versions.imports_hash(spec):
        return []
    limits = lead.row_limits or row_limits.for_replay(conn, spec, lead.txid).to_json()
    (model,) = votes.work_of(conn, spec, replace(lead, state=State.OPEN, row_limits=limits), hooks)
    if _may_clear_columns(spec, model):
        return []
    has_starts = bool(route_rules.own_starts(conn, spec))

    def work_of(basis: Basis) -> SliceWork:
        txid, last = basis.entry.txid, basis.history[-1]
        return replace(
            model,
            token=SliceToken(spec.name, txid, last.epoch + 1, 0, 1, lead.revision),
            ranges=read_ranges(model.topics, basis.ranges),
            relations={},
            txn_time=basis.history[0].txn_time,
            baseline=model.baseline and replace(model.baseline, drift=basis.drift),
            kept=basis.manifest,
            keeps=False,
            schemas=keeping.schemas_to_use(conn, spec, last, keeps=False) if basis.manifest else None,
            sink_starts=skipping.for_transaction(conn, spec, txid) if has_starts else {},
        )

    return [Follower(basis=basis, work=work_of(basis), opened_at=now) for basis in bases]


def bases_of(conn: Connection, spec: Pipeline, state: PipelineState, lead: Transaction, limit: int) -> list[Basis]:
    """Describe up to `limit` consecutive queued replays that can follow the lead."""
    c, last = schema.replays.c, lead.txid + limit
    query = select(schema.replays).where(c.pipeline == spec.name, c.txid.between(lead.txid + 1, last))
    entries = defaultdict[int, list[Replay]](list)
    for entry in Replay.all(conn.execute(query)):
        entries[entry.txid].append(entry)
    if not (lead.is_whole and lead.txid + 1 in entries and _can_deliver(conn, spec)):
        return []
    histories, cuts = _histories(conn, spec.name, lead.txid, last), _cuts(conn, spec.name, lead.txid, last)
    earlier, sources = histories[lead.txid][: lead.revision], _sources(conn, spec.name, lead.txid, last)
    excluded = set(_excluded(conn, spec, state, range(lead.txid, max(entries) + 1)))
    is_plain = all(row.state == State.COMMITTED and row.is_whole for row in earlier)
    if not is_plain or lead.txid in excluded or lead.cutoff != earlier[0].cutoff:
        return []
    manifests = {each.txid: each for each in kept.manifests(conn, spec.name, lead.txid + 1, last)}
    signature, bases, room = [*map(_signature, earlier)], list[Basis](), MAX_OFFSETS
    for txid in range(lead.txid + 1, last + 1):
        history, manifest = histories[txid], manifests.get(txid)
        is_alike = [*map(_signature, history)] == signature and sources.get(txid) == sources[lead.txid]
        # Only a slice's own job can keep its records.
        if not is_alike or txid in excluded or (spec.keep_records and not manifest):
            break
        cut = cuts[txid, history[-1].epoch]
        if len(cut) != 1 or len(entries[txid]) != 1 or not _asks_the_same(entries[txid][0], lead):
            break
        ranges, drift = cut[0]
        basis = Basis(entry=entries[txid][0], history=tuple(history), ranges=ranges, drift=drift, manifest=manifest)
        if not 0 < basis.offsets <= min(room, SMALL_OFFSETS):
            break
        bases.append(basis)
        room -= basis.offsets
    return bases


def _asks_the_same(entry: Replay, lead: Transaction) -> bool:
    options = entry.code_hash, entry.accept_loss, entry.fills_gaps
    is_waiting = entry.is_whole and entry.given_up is None and not entry.late
    return is_waiting and options == (lead.asked_code, lead.accept_loss, lead.fills_gaps)


def _signature(row: Transaction) -> object:
    """Return what a commit contributes to the rules of a later replay."""
    columns = {sink: (each.get("columns"), each.get("renames")) for sink, each in (row.applied or {}).items()}
    return row.state, row.kind, row.code_hash, row.may_lose_values, row.row_limits, row.cutoff, columns


def _can_deliver(conn: Connection, spec: Pipeline) -> bool:
    """Whether every destination takes several commits as one change. The ledger may have more than this spec."""
    keyed = {sink.name for sink in all_sinks_of(spec) if sink.key_columns}
    return all(each.is_attached and each.sink in keyed for each in steps.destinations_of(conn, spec.name))


def _excluded(conn: Connection, spec: Pipeline, state: PipelineState, txids: range) -> Iterator[int]:
    """Yield the transactions whose replay is refused, or has to update a gap or an erasure."""
    yield from Eligibility(conn, spec, state).refusals(txids, allow_repairs=False)
    for gap in sink_gaps.current(conn, spec, state):
        if gap.txids:
            yield from (each for each in txids if each in gap.txids or (gap.sink and each < gap.txids.last))
    c = schema.record_erasures.c
    yield from conn.scalars(select(c.txid).where(c.pipeline == spec.name, c.txid.between(txids[0], txids[-1])))


def _may_clear_columns(spec: Pipeline, work: SliceWork) -> bool:
    """Whether each transaction has to be searched for values in a column that an Append no longer declares."""
    return any(
        commit.columns.get(sink.name, {}).keys() - {column.name for column in sink.declared}
        for commit in (work.baseline.commits if work.baseline else ())
        for sink in sinks_of(spec)
        if not sink.key_columns and sink.name != DEAD_LETTERS
    )


def _histories(conn: Connection, pipeline: str, first: int, last: int) -> Mapping[int, list[Transaction]]:
    c, histories = schema.transactions.c, defaultdict[int, list[Transaction]](list)
    query = select(schema.transactions).where(c.pipeline == pipeline, c.txid.between(first, last))
    for row in Transaction.all(conn.execute(query.order_by(c.txid, c.revision))):
        histories[row.txid].append(row)
    return histories


_Slice = tuple[list[list[int]], tuple[Mapping[str, Any], ...]]


def _cuts(conn: Connection, pipeline: str, first: int, last: int) -> Mapping[tuple[int, int], list[_Slice]]:
    """Return the ranges and the drift of each slice, by txid and epoch."""
    c, cuts = schema.slices.c, defaultdict[tuple[int, int], list[_Slice]](list)
    query = select(c.txid, c.epoch, c.ranges, c.drift).where(c.pipeline == pipeline, c.txid.between(first, last))
    for txid, epoch, ranges, drift in conn.execute(query):
        cuts[txid, epoch].append((ranges, tuple(drift or ())))
    return cuts


def _sources(conn: Connection, pipeline: str, first: int, last: int) -> Mapping[int, int]:
    c = schema.ranges.c
    query = select(c.txid, func.max(c.source)).where(c.pipeline == pipeline, c.txid.between(first, last))
    return {txid: source for txid, source in conn.execute(query.group_by(c.txid))}
