"""The totals that the ledger expects every commit to update.

Totals are not part of the code hash, so this record is what stops a process with an outdated spec from omitting them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ratchet.ledger.work import Relation
from ratchet.sinks.lookup import totals_of
from ratchet.sinks.totals.sink import DEFINITION
from ratchet.spec.pipeline import Pipeline

Rules = Mapping[Relation, Mapping[str, Any]]
"""The stored merge rules, by table."""


def changed_tables(rules: Rules, spec: Pipeline) -> list[Relation]:
    """Return the totals that the spec adds, removes or defines differently."""
    stored = {table: each.get(DEFINITION) for table, each in rules.items()}
    declared = {totals.table: totals.meaning[DEFINITION] for totals in totals_of(spec)}
    return sorted(table for table in {*stored, *declared} if stored.get(table) != declared.get(table))


def totals_difference(rules: Rules, spec: Pipeline) -> str | None:
    """Describe the `changed_tables`, if there are any."""
    names = ", ".join(map(".".join, changed_tables(rules, spec)))
    return f"the totals in {names} differ between this spec and the last migrated one" if names else None
