"""Checks that `attach --anew` or `--from-here` is safe for a store's rows, and describes the effect on them."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from sqlalchemy import Connection, func, select

from ratchet.destinations.port import Mark, Outside, Presence
from ratchet.errors import DestinationRefused, DestinationUnreachable, IllegalMove
from ratchet.ledger import schema
from ratchet.ledger.rows import DestinationRow
from ratchet.ledger.work import counted
from ratchet.operate.delivery.direct_sinks import transactions_named
from ratchet.protocol.applied import voted
from ratchet.protocol.ownership import is_known
from ratchet.sinks.port import Sink
from ratchet.spec.quoting import command_for


@dataclass(frozen=True)
class Store:
    """An open destination, with its marker and contents as `attach` found them."""

    destination: DestinationRow
    client: Outside
    marker: Mark | None
    presence: Presence

    def rows_by_txid(self) -> Counter[int] | None:
        """Count the delivered rows, or return None if the store cannot be inspected."""
        if self.presence in (Presence.MISSING, Presence.EMPTY):
            return Counter()
        # A client that does not report its presence may have no table to count before it has a marker.
        pairs = None if self.presence is Presence.UNKNOWN and self.marker is None else self.client.counted()
        if pairs is None:
            return None
        counts = Counter[int]()
        for txid, rows in pairs:
            counts[txid] += rows
        return +counts


def rebuild_effect(store: Store) -> tuple[int | None, str]:
    """Return how many rows a rebuild deletes, or None if that is unknown, and a description."""
    address = store.destination.destination
    try:
        counts = store.rows_by_txid()
    except (DestinationRefused, DestinationUnreachable) as error:
        # A rebuild is also the remedy for a damaged store.
        return None, f"WARNING: the rebuild deletes all delivered rows in {address}; counting failed with {error.code}"
    if counts is None:
        return None, f"WARNING: ratchet cannot inspect {address}, so any rows still in it may be replaced or duplicated"
    return counts.total(), f"the rebuild deletes {counted(counts.total(), 'row')} in {address}"


def check_kept_rows(
    conn: Connection, store: Store, counts: Counter[int] | None, sink: Sink, head: int
) -> tuple[list[str], list[int]]:
    """Check the rows that `--from-here` keeps, by txid.

    Returns warnings, and the transactions of which a direct sink has more rows than the ledger has committed.

    Raises:
        IllegalMove: Later commits would duplicate some of the rows, or replays would delete them.
    """
    destination = store.destination
    is_trusted = is_known(conn, destination, store.marker)
    last = head if is_trusted else _last_delivered(conn, destination, head)
    if counts is None:
        return ([] if is_trusted else [_uninspected(destination, last)]), []
    if reused := sum(rows for txid, rows in counts.items() if txid > last):
        raise _refusal(
            destination,
            f"has {counted(reused, 'row')} with _txid > {last}, which this ledger has not delivered. It reuses those "
            "txids, so commits would duplicate the rows and replays would delete them",
            "delete those rows and repeat the command",
        )
    if is_trusted or not counts:
        return [], []
    warnings = [
        "WARNING: the commit marker was not this ledger's; if the ledger was restored, replay each transaction that "
        "was replayed or released after the backup"
    ]
    votes = () if sink.key_columns else voted(conn, destination.pipeline, sink, 1, last)
    if surplus := [vote.txid for vote in votes if counts[vote.txid] > vote.rows]:
        problem = f"has more rows of {transactions_named(surplus)} than this ledger has committed"
        if not destination.direct:
            raise _refusal(destination, problem, "delete those transactions' rows, repeat the command and replay them")
        # These rows are the only copy, so they stay until a replay replaces them.
        warnings.append(f"it {problem}, so their dead letters cannot be released until you replay them")
    return warnings, surplus


def _last_delivered(conn: Connection, destination: DestinationRow, head: int) -> int:
    """Return the highest txid that this ledger can have written to the store."""
    if not destination.started:
        return 0
    if destination.direct:
        # Its marker is checked before each commit. With other destinations, a restored ledger can commit first.
        return head
    c = schema.steps.c
    delivered = select(func.max(c.txid)).where(c.pipeline == destination.pipeline, c.step <= destination.step)
    return max(destination.since, conn.execute(delivered).scalar() or 0)


def _uninspected(destination: DestinationRow, last: int) -> str:
    warning = f"WARNING: ratchet cannot inspect {destination.destination}, so any of its rows with _txid > {last} may "
    warning += "be duplicated, or deleted by a replay" if destination.can_revise else "be duplicated"
    if last:
        warning += (
            "; if the ledger was restored, the store also has the replays and releases made after the backup, and "
            "repeating such a release duplicates its rows"
        )
        warning += ", so replay those transactions instead" if destination.can_revise else ""
    return warning


def _refusal(destination: DestinationRow, problem: str, remedy: str) -> IllegalMove:
    pipeline, address = destination.pipeline, destination.destination
    if destination.direct:
        advice = f"Use another location, or check that Kafka still has their records, {remedy}"
    else:
        advice = f"Rebuild it with `{command_for('attach', pipeline, address, '--anew')}`, or {remedy}"
    return IllegalMove(f"{pipeline}: {address} {problem}; nothing was changed. {advice}.")
