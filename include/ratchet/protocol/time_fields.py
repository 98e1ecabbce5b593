"""Decides whether the event times of unreadable records still hold after their column was declared differently."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from sqlalchemy import Connection, select

from ratchet.ledger.baseline import Commit, Routes
from ratchet.ledger.requests import among
from ratchet.ledger.schema import code_versions, transactions
from ratchet.protocol.event_times import are_results
from ratchet.spec.locations import locations_of
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import Location, Topic


class _Field(NamedTuple):
    """The type and the locations of a topic's time column, which are empty if it has none."""

    type: str
    locations: frozenset[Location]


def with_other_field(conn: Connection, spec: Pipeline, name: str, txids: Sequence[int]) -> set[int]:
    """Select the transactions whose visible result read this column from another field, or as another type.

    Two names are the same field if any code version has listed both, as a rename does. A transaction whose formats are
    not in the ledger is not selected.
    """
    if not txids:
        return set()
    t, v = transactions.c, code_versions.c
    versions = {row.code_hash: row.routes for row in conn.execute(select(v).where(v.pipeline == spec.name))}
    others = set[str]()
    for source in (branch.source for branch in spec.branches):
        current = _field_of(source, name)
        earlier = {key: field for key, routes in versions.items() if (field := _earlier_field(routes, source, name))}
        known = {current, *earlier.values()}
        others.update(key for key, field in earlier.items() if not _is_same(field, current, known))
    query = select(t.txid, t.code_hash).where(*are_results(spec.name), among(t.txid, txids)).order_by(t.revision)
    visible = {row.txid: row.code_hash for row in conn.execute(query)}
    return {txid for txid, code_hash in visible.items() if code_hash in others}


def _field_of(source: Topic, name: str) -> _Field:
    fields = (_Field(str(c.type), frozenset(locations_of(source, c))) for c in source.columns if c.name == name)
    return next(fields, _Field("", frozenset()))


def _earlier_field(routes: Routes, source: Topic, name: str) -> _Field | None:
    earlier = Commit(routes, {}, 0).source(source.title, source, source.connections)
    return _field_of(earlier, name) if earlier else None


def _is_same(old: _Field, new: _Field, known: Collection[_Field]) -> bool:
    return old.type == new.type and any(old.locations | new.locations <= each.locations for each in known)
