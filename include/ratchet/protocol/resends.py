"""Decides whether a destination needs all keys of a revised transaction, or only those whose rows changed."""

from __future__ import annotations

from sqlalchemy import Connection, and_, select

from ratchet.ledger.rows import DestinationRow
from ratchet.ledger.schema import steps, transactions
from ratchet.sinks import changed_keys, exchanged
from ratchet.sinks.port import Sink


def needs_all_keys(conn: Connection, destination: DestinationRow, sink: Sink, txid: int, revision: int) -> bool:
    """Whether the destination may lack a row that this commit touched but did not change."""
    # Totals log only changed keys in the first place.
    if not revision or sink.derived_from:
        return True
    t, s = transactions.c, steps.c
    query = (
        select(t.releases, t.applied[sink.name].label("applied"), s.step)
        .outerjoin_from(transactions, steps, and_(s.pipeline == t.pipeline, s.txid == t.txid, s.revision == t.revision))
        .where(t.pipeline == destination.pipeline, t.txid == txid, t.revision <= revision, t.applied.has_key(sink.name))
    )
    commit, *earlier = conn.execute(query.order_by(t.revision.desc())).all()
    logged = exchanged.count_changed(conn, destination.pipeline, sink.table, (txid, revision))
    if commit.applied.get(changed_keys.COUNT) != logged:
        # An earlier release made the commit, or its log is incomplete.
        return True
    previous = next((row for row in earlier if row.releases is None), None)
    if destination.gap_step is not None and txid <= destination.since:
        was_delivered = previous is not None and (previous.step or 0) > destination.gap_step
        if not was_delivered:
            return True
    if previous is None or commit.releases is not None:
        return False
    columns: list[str] = commit.applied["columns"]
    before: list[str] = previous.applied.get("columns", columns)
    # Other column names make every delivered row different. Other types change only the ids of skipped rows.
    return set(before) != set(columns) if destination.skips else _names(before) != _names(columns)


def _names(declarations: list[str]) -> set[str]:
    return {declaration.split()[0] for declaration in declarations}
