"""What every snapshot must show of kept records and their erasure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any

from ratchet import Upsert
from tests.proof.reference import shown
from tests.proof.simulate.keeping import KEEP_RECORDS, Position, customer_of
from tests.proof.simulate.seen import Kept, Seen
from tests.proof.witness.chunks import CHUNKS, ERASURES, positions_in

QUERIES = {
    "manifests": "select txid from ratchet.kept_manifests",
    "chunks": CHUNKS,
    "erasures": ERASURES,
    "votes": "select txid, epoch from ratchet.slices group by pipeline, txid, epoch having bool_and(kept is not null)",
    "compacted": "select coalesce(max(compacted), 0) from ratchet.pipelines where pipeline = 'line'",
}
"""The neighboring pipelines keep no records."""


def kept_of(rows: Mapping[str, list[Any]], transactions: list[Any], before: Kept) -> Kept:
    """Interpret the results of QUERIES."""
    records, orphans = {row.txid: list[Position]() for row in rows["manifests"]}, set[Position]()
    for chunk in rows["chunks"]:
        assert chunk.is_named != chunk.is_registered, f"a chunk must have a manifest or a registration: {chunk}"
        (records[chunk.txid].extend if chunk.is_named else orphans.update)(positions_in(chunk.partition, chunk.data))
    erased = {(row.partition, row.offset): row for row in rows["erasures"]}
    omitted = {(row.txid, row.revision): frozenset(erased) for row in transactions if row.applied is not None}
    return Kept(records, orphans, erased, omitted | before.omitted, {*rows["votes"]}, rows["compacted"][0][0])


def check(before: Seen, seen: Seen, produced: Callable[[int], list[Position]]) -> None:
    """`produced` gives a transaction's records in Kafka."""
    old, new = before.kept, seen.kept
    committed, erased = {txid for txid, _ in new.omitted}, {row.txid for row in old.erased.values()}
    for txid, records in new.records.items():
        expected = sorted(set(produced(txid)) - new.erased.keys())
        assert txid in committed and records == expected, f"transaction {txid} keeps {records} instead of {expected}"
        assert txid in old.records or txid not in erased, f"transaction {txid} was kept again after an erasure"
        assert not old.compacted < txid <= new.compacted, f"compaction has passed the kept transaction {txid}"
    for txid in old.records.keys() - new.records.keys():
        row = seen.transactions[txid, 0]
        assert seen.clock - (row.committed_at or row.opened_at) >= KEEP_RECORDS, f"{txid} has expired too early"
        assert txid not in {*seen.replays, *dict(seen.revisions_going_on())}, f"{txid} has expired during its replay"
        assert not any(new.erased[at].is_pending for at in _shown(seen, txid)), f"{txid} has expired during an erasure"
    for row in map(seen.transactions.get, new.omitted.keys() - old.omitted.keys()):
        assert (row.txid, row.epoch) not in new.voted or row.txid in new.records, f"{row.txid} lacks its manifest"
        assert row.releases is None or not _shown(seen, row.txid), f"a release of {row.txid} overtook an erasure"
    _check_erasures(old, seen)


def _check_erasures(old: Kept, seen: Seen) -> None:
    new = seen.kept
    assert old.erased.keys() <= new.erased.keys(), "an erasure was forgotten"
    added = new.erased.keys() - old.erased.keys()
    assert len({*map(customer_of, added)}) <= 1, f"one erasure has removed several customers: {added}"
    for position, row in new.erased.items():
        assert position not in added or not row.is_pending or row.txid in seen.replays, f"{row} has no queued replay"
        assert not row.is_complete or position not in _shown(seen, row.txid), f"{row} is still in the sinks"
        assert not row.is_complete or position not in new.orphans, f"{row} is still in a chunk without a manifest"


def check_finished(seen: Seen, keep_records: object) -> None:
    """Check the state after the faults have stopped and all work is done."""
    kept = seen.kept
    assert not kept.orphans, f"chunks with {kept.orphans} were never cleaned up"
    pending = {row.txid for row in kept.erased.values() if row.is_pending}
    assert not pending, f"the erasure from {pending} never completes"
    if keep_records == "forever":
        retired, erased = max([kept.compacted, *seen.expired.values()]), {row.txid for row in kept.erased.values()}
        missing = {txid for txid, _ in kept.omitted if txid > retired} - erased - kept.records.keys()
        assert not missing, f"transactions {missing} were never copied"


def _shown(seen: Seen, txid: int) -> set[Position]:
    """Return the records that were erased after a transaction's last load or replay."""
    newest = max(key for key in seen.kept.omitted if key[0] == txid and seen.transactions[key].releases is None)
    return {at for at, row in seen.kept.erased.items() if row.txid == txid} - seen.kept.omitted[newest]


def absent_erased_records(before: Seen, seen: Seen, sink: Upsert) -> set[Position]:
    """Return the erased records that neither snapshot shows. An erasure may have prevented their return."""
    partition, offset = map(shown(sink).index, ("_partition", "_offset"))
    rows = [row for each in (before, seen) for row in each.contents.get(sink.name, ())]
    return seen.kept.erased.keys() - {(row[partition], row[offset]) for row in rows}


def events(before: Seen, seen: Seen) -> Counter[str]:
    """Count what happened between two snapshots, for the statistics."""
    old, new = before.kept, seen.kept
    commits, added = {txid for txid, _ in new.omitted.keys() - old.omitted}, new.records.keys() - old.records
    erased = {row.txid for at, row in new.erased.items() if at not in old.erased}
    counts = {
        "committed manifests": added & commits,
        "copies": added - commits,
        "expiries": old.records.keys() - new.records,
        "revisions": commits.intersection(old.records),
        "erasures": erased,
        "erasures during a revision": erased.intersection(dict(before.revisions_going_on())),
    }
    return +Counter({f"kept records: {name}": len(txids) for name, txids in counts.items()})
