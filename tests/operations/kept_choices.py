"""The further steps of sequences with kept records, and their weights."""

from __future__ import annotations

from collections.abc import Callable

from .choices import STEPS, Options, _when
from .interruptions import COMMIT, KILL, UNDECIDED, UNDELIVERED
from .keeping import DAMAGE, KeepingOperator
from .kept_oracle import EXPIRED, FOREVER, OFF, RETENTIONS, YEAR

CHECKS = (
    *("copied transactions", "partial copies", "expired transactions", "replays without Kafka"),
    *("replays after an erasure", "pending erasures", "complete erasures", "reads of damaged chunks"),
    *("backfills by event time", "interrupted erase_records", "interrupted maintain_kept"),
    *("erase-records --dry-run", "prune-kept --dry-run", "dated replays and erasures"),
)
"""The entries of `Deployment.compared` that a full run must reach."""


def _retentions(op: KeepingOperator) -> Options:
    kept = op.kept
    if kept.retention in (OFF, EXPIRED):
        return _when(60 if op.oracle.loaded() - kept.txids else 2, (YEAR, FOREVER))
    weight = 15 if kept.txids.intersection(kept.erased.values()) else 3 * bool(kept.txids)
    return _when(weight, [each for each in (*RETENTIONS, EXPIRED) if each != kept.retention])


def _maintenance(op: KeepingOperator) -> Options:
    uncopied = [txid for txid in op.oracle.loaded() - op.kept.txids if txid > op.oracle.examined()]
    return _when(40 if uncopied or (op.kept.retention == EXPIRED and op.kept.txids) else 1, (False, False, True))


def _erasures(op: KeepingOperator) -> Options:
    for position, txid in op.oracle.kept_positions().items():
        is_revised = txid in dict(op.db.requests).keys() - op.kept.outdated
        weight = 3 if not op.can_revise(txid) else 50 if is_revised else 8 if op.kept.erased else 25
        customer = op.oracle.source(position).customer
        by_position = {"_partition": str(position[0]), "_offset": str(position[1])}
        conditions = ({"customer": customer}, {"_key": customer}, by_position)[sum(position) % 3]
        yield weight, (conditions, position[1] % 2 == 0)


def _interruptions(op: KeepingOperator) -> Options:
    events = () if op.suspects else (COMMIT, UNDECIDED, UNDELIVERED, KILL, KILL)
    for weight, (conditions, _) in list(_erasures(op))[:2]:
        # The search takes one snapshot for each transaction.
        searched = 4 + 2 * len(op.kept.txids)
        yield from _when(weight * 0.7, range(searched - 2, searched + 7), events, ["erase_records"], [conditions])
    yield from _when(max(_maintenance(op))[0] / 2, range(1, 6), events, ["maintain_kept"])


def _deletions(op: KeepingOperator) -> Options:
    kept = [(partition, offset + 1) for partition, offset in op.oracle.kept_positions() if partition < 2]
    yield from ((20, each) for each in kept if not any(op.db.log_start))
    yield from STEPS["delete_records"](op)


def _replays(op: KeepingOperator) -> Options:
    for weight, (txid, then) in STEPS["replay"](op):
        needs_kept = txid in op.kept.txids and op.db.deleted(op.db.plans[txid]) and op.can_revise(txid)
        is_banned = txid in op.kept.erased.values() and txid not in op.kept.txids
        yield 25 if needs_kept or is_banned or txid in op.kept.damaged else weight, (txid, then)


def _own_deletions(op: KeepingOperator) -> Options:
    # The oracle cannot tell whether a gap has an erasure, which the command would complete.
    for weight, (store, txid) in () if op.kept.outdated else STEPS["erase_deleted"](op):
        if not (txid in op.kept.erased.values() and op.db.links[store].missed(txid)):
            yield weight, (store, txid)


KEPT_STEPS: dict[str, Callable[[KeepingOperator], Options]] = STEPS | {
    "commit_records": lambda op: [(2.5 * weight, each) for weight, each in STEPS["commit_records"](op)],
    "backfill": lambda op: [(3 * weight, each) for weight, each in STEPS["backfill"](op)],
    "erase_deleted": _own_deletions,
    "delete_records": _deletions,
    "replay": _replays,
    "keep_records": _retentions,
    "set_event_time": lambda op: _when(8 * (not op.kept.has_event_time and not op.spec.routes)),
    "maintain_kept": _maintenance,
    "prune_kept": lambda op: [
        (25 if op.kept.retention == OFF and op.kept.txids else 0.3, (False,)),
        (15 if op.kept.damaged else 0.3, (True,)),
    ],
    "damage_chunk": lambda op: _when(5 * (not op.kept.damaged), sorted({*op.oracle.kept_positions().values()}), DAMAGE),
    "restore_chunk": lambda op: _when(15, op.kept.damaged),
    "erase_records": _erasures,
    "interrupt_kept": _interruptions,
}
