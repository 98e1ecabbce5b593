"""Verification of a direct sink: its manifests until they are published, and then its rows by txid."""

# pyarrow has no type stubs.
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import cast

from sqlalchemy import select

from ratchet.destinations.direct import Publisher
from ratchet.destinations.port import Mark
from ratchet.errors import RatchetError, StagedFilesUnusable
from ratchet.ledger import schema, steps
from ratchet.ledger.connection import Ledger
from ratchet.ledger.faults import Faults
from ratchet.ledger.rows import DestinationRow
from ratchet.ledger.states import State
from ratchet.ledger.transactions import read_line
from ratchet.ledger.work import counted
from ratchet.operate.direct_sinks import accepted_losses, transactions_named
from ratchet.protocol.applied import newest_whole, voted
from ratchet.protocol.follow import Open, look, opened
from ratchet.protocol.sending import to_publish
from ratchet.sinks.port import Check, Sink, Voted
from ratchet.sinks.stored_sums import Sums, sums_by_txid
from ratchet.spec.pipeline import Pipeline


def verify_direct(
    ledger: Ledger, spec: Pipeline, sink: Sink, opens: Open, since: int, say: Callable[[str], None]
) -> Check:
    """Compare a destination's rows with the votes. The pipeline may commit meanwhile; paths are never compared."""
    address = sink.destinations[0].address
    title = f"{sink.name}: rows and checksums in {address}"
    with ledger.snapshot() as conn:
        line, of = read_line(conn, spec.name), steps.destination(conn, spec.name, address)
        if line is None or of is None or not of.started:
            return Check(title, 0, ())
        votes = {vote.txid: vote for vote in voted(conn, spec.name, sink, since, line.head)}
        pending = [to_publish(conn, row, sink) for row in steps.unpublished(conn, spec.name, address)]
        lost = {
            txid
            for txid, revision in accepted_losses(conn, of).items()
            if (whole := newest_whole(conn, spec.name, txid, State.COMMITTED)) and whole.revision <= revision
        }
    faults = Faults()
    try:
        with opened(spec, opens, of) as (_, _, outside):
            publisher = cast(Publisher, outside)
            if not publisher.IS_READABLE:
                look(ledger, spec, opens, of)
                title = f"{sink.name}: commit marker of {address}, whose rows ratchet cannot read"
                return Check(title + _losses(lost), 1, ())
            for staged in pending:
                try:
                    publisher.check(staged)
                except StagedFilesUnusable as error:
                    if publisher.look() == Mark(of.step, of.token):
                        faults.add(str(error))
            batches = publisher.scan(since)
            stored = sums_by_txid(
                sink, votes, batches, since, lambda rows: say(f"{spec.name}: {sink.name}, {rows:,} rows")
            )
    except RatchetError as error:
        return Check(title, 0, (str(error),))
    changing, accepted = _published_since(ledger, of), list[int]()
    for txid in sorted((votes.keys() | stored.keys()) - changing):
        fault = _fault(votes.get(txid), stored.get(txid, (0, 0)))
        if fault and txid in lost:
            accepted.append(txid)
        elif fault:
            faults.add(f"{sink.name}: transaction {txid} {fault}")
    return Check(title + _losses(accepted), sum(rows for rows, _ in stored.values()), tuple(faults.lines))


def _losses(txids: Collection[int]) -> str:
    if not txids:
        return ""
    return f"; the loss of {transactions_named(txids)} was accepted, and only a replay restores the rows"


def _published_since(ledger: Ledger, of: DestinationRow) -> set[int]:
    """Return the txids that the scan may have seen before or after their publication."""
    c = schema.steps.c
    with ledger.begin() as conn:
        return set(conn.execute(select(c.txid).where(c.pipeline == of.pipeline, c.step > of.step)).scalars())


def _fault(vote: Voted | None, stored: Sums) -> str | None:
    rows, checksum = stored
    if vote is None:
        return f"has {counted(rows, 'row')}, but is not committed"
    if rows != vote.rows:
        return f"has {counted(rows, 'row')}, but its votes record {vote.rows:,}"
    if checksum is None:
        return "was written with a column that no longer exists or has another type"
    return None if checksum == vote.checksum else "does not match the checksum in its votes"
