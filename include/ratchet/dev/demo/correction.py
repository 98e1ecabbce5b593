"""Deploys the demo's code correction, and finds the records that it applies to.

The correction is a new module that the transform imports if it exists, so no tracked file of a checkout changes.
"""

from __future__ import annotations

import importlib
import json
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pandas as pd
from sqlalchemy import func, select

from ratchet.dev.demo.project import TEMPLATES, replace_file
from ratchet.dev.demo.proof import visible_rows
from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import ranges, transactions
from ratchet.ledger.states import State
from ratchet.spec import code
from ratchet.spec.pipeline import Pipeline

MONTH = datetime(2013, 3, 1, tzinfo=ZoneInfo("America/New_York"))
MODULE = "flights_correction"


class Correction:
    """The correction of the flights pipeline. A file in `home` has the totals from before its deployment."""

    def __init__(self, ledger: Ledger, spec: Pipeline, home: Path):
        self._ledger, self._spec, self._before = ledger, spec, home / "totals_before_correction.json"
        sources = (code.source_file(name) for name in spec.transform_modules if code.mentions(name, MODULE))
        self.file = next((source.with_name(f"{MODULE}.py") for source in sources if source), None)
        """None if the user's version of the transform does not import the correction."""

    @property
    def is_possible(self) -> bool:
        return self.file is not None and (self._spec.schedule, self._spec.timezone) == ("@monthly", str(MONTH.tzinfo))

    def sync_code(self) -> None:
        """Make the code match the data. The module outlives `ratchet stack clean`, but a new load must not use it."""
        if self.file is None:
            return
        if not self._before.exists():
            self.file.unlink(missing_ok=True)
        elif not self.file.exists():
            replace_file(self.file, (TEMPLATES / f"{MODULE}.template").read_text())
        importlib.invalidate_caches()

    def deploy(self) -> dict[int, int]:
        """Deploy the correction, and return the totals from before it was first deployed."""
        if not self._before.exists():
            replace_file(self._before, json.dumps(list(self.totals().items())))
        self.sync_code()
        return dict(json.loads(self._before.read_text()))

    def totals(self) -> dict[int, int]:
        """Return the minutes of delay that PostgreSQL has for each month."""
        columns = visible_rows(self._spec, "delay_by_carrier_month").c
        with self._ledger.begin() as conn:
            rows = conn.execute(select(columns.month, func.sum(columns.delay_sum)).group_by(columns.month))
            return {month: int(minutes) for month, minutes in rows}

    def corrected_txids(self) -> set[int]:
        """Return the transactions whose result is from the corrected code, including the user's own Backfills."""
        if not self._before.exists():
            return set()
        t = transactions.c
        query = select(t.txid, t.code_hash).where(
            t.pipeline == self._spec.name, t.state == State.COMMITTED, t.releases.is_(None)
        )
        with self._ledger.begin() as conn:
            latest = {row.txid: row.code_hash for row in conn.execute(query.order_by(t.revision))}
        deployed = self._spec.code_hash
        return {txid for txid, code_hash in latest.items() if code_hash == deployed}


def txids_of(ledger: Ledger, pipeline: str, records: pd.DataFrame) -> pd.Series:
    """Return the transaction that each record was planned into."""
    txids = pd.Series(0, index=records.index)
    with ledger.begin() as conn:
        planned = conn.execute(select(ranges).where(ranges.c.pipeline == pipeline)).all()
    for row in planned:
        in_range = records["_offset"].between(row.from_offset, row.until_offset - 1)
        txids[in_range & (records["_partition"] == row.partition)] = row.txid
    return txids
