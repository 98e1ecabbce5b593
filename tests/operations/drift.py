"""The schema drift that `status` must report, computed without product code.

A slice is small enough to be sampled completely, so the counts are exact.
"""

from __future__ import annotations

from itertools import takewhile
from typing import NamedTuple

from .oracle import Database
from .records import optional_fields

WINDOW = 20
DECLARATIONS = {
    "coupon": "coupon string",
    "note": "note_2 string from note",
    "points": "points bigint",
    "remark": "remark string",
}


class Report(NamedTuple):
    sampled: int
    undeclared_count: int
    undeclared: list[tuple[str, int, str]]
    vanished: list[tuple[str, str, int]]


def expected_drift(db: Database, head: int, pruned: int) -> list[Report]:
    revisions = dict(sorted(db.commits & db.decoded.keys()))
    recent = [db.decoded[txid, revisions[txid]] for txid in revisions if txid > max(head - WINDOW, pruned)]
    recent = [each for each in reversed(recent) if any(each.rows.values())]
    if not recent:
        return []
    names = recent[0].note_fields
    transactions = [
        [optional_fields(row, db.note_field(row)) for row in each.rows.values() if row]
        for each in takewhile(lambda each: (each.is_wide, each.note_fields) == (recent[0].is_wide, names), recent)
    ]
    values = [value for each in transactions for value in each]
    counts = {name: sum(name in value for value in values) for name in DECLARATIONS if name not in names}
    undeclared = [(name, count, DECLARATIONS[name]) for name, count in counts.items() if count]
    lacking = sum(map(len, takewhile(lambda each: all(value.keys().isdisjoint(names) for value in each), transactions)))
    vanished = [(names[0], "note", lacking)] if lacking else []
    report = Report(len(values), len(undeclared), [] if db.variant.private else undeclared, vanished)
    return [report] if undeclared or vanished else []
