"""A transaction's visible result: the original or a replay, plus the rows that releases added."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from ratchet.ledger.rows import Transaction
from ratchet.ledger.states import State
from ratchet.protocol.revisions.repair import is_repair
from ratchet.spec.pipeline import DEAD_LETTERS


@dataclass(frozen=True)
class Result:
    """A revision (0 is the original) together with its later releases.

    `records` counts all records read. `rows` counts delta rows by sink, including those of the releases.
    """

    revision: int
    releases: tuple[int, ...]
    records: int
    rows: Mapping[str, int]


def rows_of(row: Transaction) -> dict[str, int]:
    """Return the number of committed rows by sink."""
    return {sink: int(str(applied.get("rows", 0))) for sink, applied in (row.applied or {}).items()}


def result_of(rows: Iterable[Transaction]) -> Result | None:
    """Return the visible result, given a transaction and its revisions, or None if nothing is visible."""
    visible = _visible_revisions(rows)
    if not visible:
        return None
    return Result(
        visible[0].revision, tuple(row.revision for row in visible[1:]), visible[0].records or 0, _sum(visible)
    )


def letters_before(row: Transaction, rows: Iterable[Transaction]) -> int | None:
    """Count the transaction's dead letters before the release `row`. Returns None if it is not a release."""
    if row.releases is None:
        return None
    return _sum(_visible_revisions(other for other in rows if other.revision < row.revision)).get(DEAD_LETTERS, 0)


def _visible_revisions(rows: Iterable[Transaction]) -> list[Transaction]:
    """Return the newest committed revision that is not a release, and the releases committed after it."""
    # A voided transaction becomes COMMITTED when it is replayed, but has applied nothing itself.
    committed = [row for row in rows if row.state == State.COMMITTED and row.applied is not None]
    committed = sorted((row for row in committed if not is_repair(row.applied)), key=lambda row: row.revision)
    base = max((n for n, row in enumerate(committed) if row.releases is None), default=0)
    return committed[base:]


def _sum(visible: Iterable[Transaction]) -> dict[str, int]:
    """Sum the rows by sink, subtracting the dead letters that releases removed."""
    totals: dict[str, int] = {}
    for row in visible:
        for sink, count in rows_of(row).items():
            applied: Mapping[str, Any] = (row.applied or {})[sink]
            totals[sink] = totals.get(sink, 0) + count - (applied["taken"]["rows"] if "taken" in applied else 0)
    return totals
