"""The part of `verify` that compares each transaction's rows in the destinations with those that were committed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress

from ratchet.destinations.port import Undecided
from ratchet.destinations.postgres.reader import count_rows
from ratchet.destinations.reader import Reader, reading
from ratchet.errors import RatchetError
from ratchet.features.delivery.deliver import Open, deliver_lagging, open_destination, peek_marker
from ratchet.ledger import destination_gaps, steps
from ratchet.ledger.connection import Ledger
from ratchet.ledger.faults import Faults
from ratchet.ledger.work import counted
from ratchet.operate.delivery.direct_sinks import transactions_named
from ratchet.operate.verification.allowance import Allowance, allowance_of
from ratchet.operate.verification.contents import Contents
from ratchet.operate.verification.pinning import NotComparable, Pinned, Unsettled, pin
from ratchet.operate.verification.reading import changed_after, foreign_rows
from ratchet.protocol.applied import voted
from ratchet.sinks import retention
from ratchet.sinks.encoding.stored_sums import Sums
from ratchet.sinks.port import Check
from ratchet.spec.pipeline import Pipeline
from ratchet.values.txids import Txids

Say = Callable[[str], None]
"""Receives a line of progress."""


def tally(
    ledger: Ledger, spec: Pipeline, opens: Open, since: int = 1, say: Say = lambda _: None, *, contents: bool = False
) -> Iterator[Check]:
    """Check each destination's marker and row counts from transaction `since` on, and with `contents` its values.

    A keyed row belongs to the transaction that last changed it. An unreachable or unsettled destination is a fault.
    A lake copy that lags gets its delivery first.
    """
    deliver_lagging(ledger, spec, opens)
    with ledger.snapshot() as conn:
        known = steps.destinations_of(conn, spec.name)
    for destination in known:
        address = destination.destination
        say(f"{spec.name}: {address}")
        try:
            if not destination.is_attached:
                raise NotComparable("it is detached")
            if not destination.started:
                raise NotComparable("nothing was sent yet")
            mark = None
            with suppress(Undecided):
                mark = peek_marker(ledger, spec, opens, destination)
            if destination.direct:
                # Every `verify` reads its rows.
                busy = () if mark else (f"{address}: the commit marker, because a delivery is in progress",)
                yield Check(f"{address}: commit marker", int(not busy), (), busy)
                continue
            with (
                open_destination(spec, opens, destination) as (sink, _, client),
                pin(ledger, client, sink, destination) as pinned,
            ):
                check = _check(ledger, spec, pinned, destination.step, since, say, contents)
            yield check
        except NotComparable as reason:
            part = "the commit marker" if destination.direct else "all rows"
            fault = f"{address} could not be compared. Repeat the check when its deliveries have caught up."
            faults = (fault,) if isinstance(reason, Unsettled) else ()
            yield Check(f"{address}: {reason}", 0, faults, (f"{address}: {part}, because {reason}",))
        except RatchetError as error:
            yield Check(f"{address}: rows", 0, (str(error),), (f"{address}: all rows, because of the fault",))


def _check(
    ledger: Ledger, spec: Pipeline, pinned: Pinned, delivered: int, since: int, say: Say, with_contents: bool
) -> Check:
    """`delivered` is a sequence number whose delivery was complete before the destination was pinned."""
    conn, state, sink, destination, stored = pinned.conn, pinned.state, pinned.sink, pinned.destination, pinned.stored
    address, notes = destination.destination, list[str]()
    first = since if sink.key_columns else max(since, state.pruned + 1)
    missed = destination_gaps.txids_of(destination_gaps.missed(conn, destination))
    if missed and sink.key_columns:
        # A missed commit also leaves outdated rows under other txids.
        missed = Txids.between(1, max(destination.since, missed.last))
    missed &= Txids.between(first, state.head)
    if first in missed:
        first = missed.ranges[0][1] + 1
        notes.append(f"transactions up to {first - 1}, which precede its attachment")
    if later := missed - Txids.between(1, first):
        notes.append(f"{transactions_named(later)}, which it has missed")
    allowance, contents = allowance_of(conn, sink, state, destination, first), None
    if with_contents and isinstance(stored, Reader):
        with reading(f"{spec.name}: {sink.name}", private=spec.private):
            contents = Contents(pinned, stored, first, allowance)
        notes += contents.omissions
    else:
        notes.append("values, which " + ("need --contents" if isinstance(stored, Reader) else "it cannot return"))
    with reading(f"{spec.name}: {address}", private=spec.private):
        sums = contents.scan(lambda text: say(f"{spec.name}: {address}: {text}")) if contents else _count(pinned)
    wanted, changing = _committed_counts(pinned, first), set(pinned.undelivered)
    if isinstance(stored, Reader) and not stored.IS_ISOLATED:
        with ledger.begin() as latest:
            changing.update(changed_after(latest, spec.name, delivered))
    if changing:
        notes.append(f"{transactions_named(changing)}, whose delivery was not complete")
    expired = min(destination.since, retention.last_expired_txid(conn, state.pipeline, [sink.table]))
    if absent := {txid for txid, rows in wanted.items() if txid <= expired and rows and not sums.rows[txid]}:
        notes.append(f"{transactions_named(absent)}, whose rows may have expired before the rebuild")
    txids = sorted(txid for txid in (wanted.keys() | sums.rows.keys()) - changing - absent if txid >= first)
    txids = [txid for txid in txids if txid not in missed]
    faults, remarks, uncertain = _compare(address, txids, wanted, sums, allowance, contents)
    if uncertain:
        notes.append(f"the values of {transactions_named(uncertain)}, of which the sink no longer has every row")
    title = f"{address}: rows{' and values' if contents else ''} of transactions {first} to {state.head}"
    left_out = [f"1 to {first - 1} are left out"] if first > 1 else []
    unchecked = (*(f"{address}: {note}" for note in notes), *foreign_rows(address, sums))
    return Check("; ".join([title, *left_out, *remarks]), sum(wanted[txid] for txid in txids), faults, unchecked)


def _committed_counts(pinned: Pinned, first: int) -> Counter[int]:
    if pinned.sink.key_columns:
        return Counter(dict(count_rows(pinned.conn, pinned.sink_rows)))
    votes = voted(pinned.conn, pinned.state.pipeline, pinned.sink, first, pinned.state.head)
    return Counter({vote.txid: vote.rows for vote in votes})


def _count(pinned: Pinned) -> Sums:
    sums = Sums()
    for txid, rows in pinned.stored.counts() if isinstance(pinned.stored, Reader) else pinned.stored:
        sums.rows[txid] += rows
    return sums


def _compare(
    address: str, txids: list[int], wanted: Counter[int], sums: Sums, allowance: Allowance, contents: Contents | None
) -> tuple[tuple[str, ...], list[str], list[int]]:
    """Return the faults, remarks on accepted differences, and the txids whose values could not be compared."""
    faults, uncertain = Faults(), list[int]()
    stale_keys, skipped, retained = sorted(allowance.stale_keys), 0, 0
    for txid in txids:
        missing, excused = wanted[txid] - sums.rows[txid], allowance.skipped[txid] + allowance.erased[txid]
        stale_keys = [highest for highest in stale_keys if highest >= txid]
        if 0 <= missing <= excused:
            skipped += min(missing, allowance.skipped[txid])
            retained += min(excused - missing, allowance.erased[txid])
        elif 0 < -missing <= len(stale_keys):
            del stale_keys[:-missing]
        else:
            has = f"{counted(sums.rows[txid], 'row')} of transaction {txid}"
            audited = f", including {excused:,} skipped or erased" if excused else ""
            faults.add(f"{address} has {has}, but the ledger has {wanted[txid]:,} committed{audited}")
            continue
        matches = contents is None or contents.matches(txid, sums.checksums[txid], -missing)
        if matches is None:
            uncertain.append(txid)
        elif not matches:
            hint = "; a column is missing or has another type" if txid in sums.incomplete else ""
            if 0 < missing < allowance.erased[txid]:
                hint += "; if you have deleted only some of its erased rows, delete the others"
            faults.add(f"{address} has other values in transaction {txid} than were committed{hint}")
    remarks = [f"it lacks {counted(skipped, 'skipped row')}"] if skipped else []
    if retained:
        remarks.append(f"it still has {counted(retained, 'erased row')}")
    return tuple(faults.lines), remarks, uncertain
