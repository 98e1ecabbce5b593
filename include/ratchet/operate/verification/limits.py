"""Recognizes transactions whose row checks a recomputation cannot repeat, although the code hash is unchanged."""

from __future__ import annotations

from collections.abc import Sequence

from ratchet.ledger.row_limits import RowLimits
from ratchet.ledger.rows import Transaction
from ratchet.ledger.times.cutoff import LATE
from ratchet.sinks.lookup import sinks_of, totals_of
from ratchet.spec.pipeline import Pipeline


def changed_checks(spec: Pipeline, parts: Sequence[Transaction]) -> str | None:
    """Return why other records may fail the row checks now, if so. `parts` are a revision and its releases."""
    written = {sink.name for sink in sinks_of(spec)}
    columns = {totals.name: list(map(str, totals.declared)) for totals in totals_of(spec)}
    stored = [RowLimits.from_json(part.row_limits).alternatives for part in parts]
    for part, alternatives in zip(parts, stored, strict=True):
        for name in sorted({limit.sink for limits in alternatives for limit in limits} - written):
            if (part.applied or {}).get(name, {}).get("columns") != columns.get(name):
                return f"the dead letters depend on the totals in {name}, which have been changed or removed"
    # Late records met only their release's limits, and the ledger no longer has the cutoff that identifies them.
    admitted = spec.close and any(part.releases in ("", LATE) and part.cutoff is None for part in parts)
    if admitted and any(each != stored[0] for each in stored):
        return "the dead letters depend on row limits that changed before a release"
    if any(part.is_partial for part in parts) and any(each != stored[0] for each in stored):
        return "the dead letters depend on row limits that changed before a dated replay"
    return None
