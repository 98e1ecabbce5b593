"""Delivery's part in a commit."""

from __future__ import annotations

from ratchet.destinations.direct import Epochs
from ratchet.features.delivery import direct
from ratchet.features.delivery.deliver import Open, deliver_pending
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import Transaction
from ratchet.ledger.work import Claim
from ratchet.protocol.hooks import CommitHook, Committed
from ratchet.spec.pipeline import Pipeline


class Delivery(CommitHook):
    """Checks the staged files of direct sinks just before the lock is taken, and delivers committed rows."""

    def __init__(
        self, spec: Pipeline, ledger: Ledger, claim: Claim, opens: Open, logs: direct.Logs | None, *, may_lag: bool
    ):
        super().__init__(spec)
        self._ledger, self._claim, self._opens, self._logs = ledger, claim, opens, logs
        self._may_lag = may_lag
        self._checked: Epochs = ()

    def before_lock(self) -> None:
        self._checked = direct.check_files(self._ledger, self.spec, self._claim, self._opens, self._logs)

    def is_ready(self, row: Transaction) -> bool:
        return direct.may_commit(self.spec, row, self._checked)

    def deliver(self) -> list[str]:
        return deliver_pending(self._ledger, self.spec, self._opens, may_lag=self._may_lag)

    def sweep(self, ledger: Ledger, spec: Pipeline, claim: Claim, outcome: Committed) -> list[str]:
        """Delete the staged files of finished epochs. This is an AfterCommit."""
        direct.sweep(ledger, spec, self._opens)
        return []


class UncheckedFiles(CommitHook):
    """Takes Delivery's place for a caller without connections, which leaves direct sinks to their own commits."""

    def is_ready(self, row: Transaction) -> bool:
        return direct.may_commit(self.spec, row, ())
