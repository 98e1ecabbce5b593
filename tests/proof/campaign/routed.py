"""The pipeline `routed`, whose topics cannot be rebuilt after a ledger restore."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from ratchet.spec.destination import DeclaredDestination
from tests.proof.faults.world import World
from tests.proof.witness.outside import Reach, Restores

from .restore import LedgerRestored
from .sent import DeliveringLine

_POSITION = """
    select coalesce(s.txid, 0) as delivered, d.since
    from ratchet.destinations d left join ratchet.steps s using (pipeline, step) where pipeline = %s
"""


class RoutedLine(DeliveringLine):
    """After a restore, the topics keep their records and are attached with `--from-here`.

    The runbook pauses the pipeline first. Here it keeps running, so the attach can skip commits, which are recorded.
    """

    def __init__(self, world: World, deployed: Path, restore: LedgerRestored):
        super().__init__("routed", world, deployed)
        self._restore = restore
        self._delivered: int | None = None
        """The last txid delivered before an attach that has not succeeded yet."""
        self._skipped: set[int] = set()

    def _attach(self, to: DeclaredDestination) -> None:
        # An interrupted attach may already have moved the marker, so the earliest position counts.
        delivered = self._ledger.execute(_POSITION, [self.name]).fetchone().delivered
        self._delivered = delivered if self._delivered is None else min(delivered, self._delivered)
        super()._attach(to)
        since = self._ledger.execute(_POSITION, [self.name]).fetchone().since
        self._skipped.update(range(self._delivered + 1, since + 1))
        self._delivered = None

    def _reset(self, to: DeclaredDestination) -> str:
        return "--from-here"

    def _reach(self) -> Reach:
        lost = [(partition, offsets) for name, partition, offsets in self._restore.lost if name == self.name]
        return replace(super()._reach(), restores=Restores(self._skipped, lost))
