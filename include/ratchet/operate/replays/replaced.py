"""Summarizes, from the ledger alone, the committed results that a replay would replace."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from sqlalchemy import select

from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.ledger.work import counted
from ratchet.operate.snapshot.versions import summaries
from ratchet.protocol.revisions.repair import is_repair
from ratchet.spec.pipeline import Pipeline
from ratchet.values.spans import spans


@dataclass(frozen=True)
class Replaced:
    """The record count, row counts by sink and code versions of committed results.

    `codes` maps each code version to its txids. For a keyed sink, `rows` counts delta rows.
    """

    records: int
    rows: Mapping[str, int]
    codes: Mapping[str, tuple[int, ...]]
    imports_changed: frozenset[int] = frozenset()
    """The txids whose imported modules or data files were edited since, which the code version does not show."""


def replaced(ledger: Ledger, pipeline: str, txids: Collection[int], spec: Pipeline | None = None) -> Replaced:
    """Summarize the current results of these transactions, omitting voided ones. `spec` has the current code."""
    c = transactions.c
    records, rows, codes = 0, dict[str, int](), dict[str, tuple[int, ...]]()
    wanted = set(txids)
    conditions = (c.pipeline == pipeline, c.txid.between(min(wanted), max(wanted)), c.state == State.COMMITTED)
    newest_first = select(c.txid, c.records, c.releases, c.code_hash, c.applied).where(*conditions)
    with ledger.snapshot() as conn:
        commits = conn.execute(newest_first.order_by(c.txid, c.revision.desc()))
        for txid, revisions in groupby((row for row in commits if row.txid in wanted), key=lambda row: row.txid):
            for row in revisions:
                if is_repair(row.applied):
                    continue
                known = codes.get(row.code_hash, ())
                codes[row.code_hash] = known if txid in known else (*known, txid)
                by_sink: Mapping[str, Mapping[str, Any]] = row.applied or {}
                for sink, applied in by_sink.items():
                    taken = applied["taken"]["rows"] if "taken" in applied else 0
                    rows[sink] = rows.get(sink, 0) + applied["rows"] - taken
                if row.releases is None:
                    # This count includes the records of later releases.
                    records += row.records or 0
                    break
        versions = summaries(conn, spec, sorted(wanted)).values() if spec else ()
    return Replaced(records, rows, codes, frozenset(each.txid for each in versions if each.imports_changed))


def lines_of(result: Replaced, spec: Pipeline, first: int, last: int, *, voided: bool) -> list[str]:
    """Format the summary, followed by the command for a full comparison."""
    rows = ", ".join(f"{count:,} in {sink}" for sink, count in sorted(result.rows.items()) if count)
    lines = [f"{spec.name}: the current results come from {counted(result.records, 'record')}; rows: {rows or 'none'}"]
    for code, txids in result.codes.items():
        comparison = "the current version" if code == spec.code_hash else f"but the current version is {spec.code_hash}"
        lines.append(f"{spec.name}: {spans(txids)}: processed with code version {code}, {comparison}")
    if result.imports_changed:
        lines.append(f"{spec.name}: {spans(result.imports_changed)}: imported modules or data files have changed since")
    options = f"--from {first} --to {last}{' --voided' if voided else ''} --dry-run"
    return [
        *lines,
        f"`ratchet replay {spec.name} {options}` reprocesses them with Spark and reports the rows and keys that would "
        "be added, removed or changed",
    ]
