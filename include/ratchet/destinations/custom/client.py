"""Delivers committed rows through a user's `Custom` class."""

from __future__ import annotations

from contextlib import closing

from ratchet.destinations.arrow_rows import arrow_rows
from ratchet.destinations.content import Change, Content, Puts
from ratchet.destinations.custom.arguments import Delivery
from ratchet.destinations.custom.instance import Instance
from ratchet.destinations.port import Mark, Outside
from ratchet.errors import DestinationRefused


class CustomClient(Outside):
    """Expresses every operation as a call of `apply`."""

    # A key-value store cannot take back the rows of a trial.
    SUPPORTS_TRIALS = False

    def __init__(self, instance: Instance):
        self._instance = instance

    def mark(self) -> Mark | None:
        return self._instance.mark()

    def start(self, mark: Mark) -> None:
        if self.mark() is None:
            self._deliver(None, mark, None)

    def apply(self, at: Mark, to: Mark, change: Change | Puts) -> bool:
        if isinstance(change, Change) and change.replaces and not self._instance.config.revisable:
            raise DestinationRefused(
                f"{self._instance.where}: transaction {change.txid} was replayed, but the destination is not "
                "revisable; nothing was sent. Empty it, and attach it with --anew."
            )
        return self._deliver(at, to, change)

    def check_restart(self, at: Mark | None, to: Mark, content: Content | None) -> None:
        if content is not None and at is not None:
            raise DestinationRefused(
                f"{self._instance.where}: ratchet cannot empty a custom destination; nothing was changed. Pause the "
                "pipeline, delete the destination's data and commit marker, and repeat the command."
            )
        self._instance.check_restart(at, to)

    def restart(self, at: Mark | None, to: Mark, content: Content | None) -> bool:
        self.check_restart(at, to, content)
        return self.mark() == at if at == to else self._deliver(at, to, content)

    def _deliver(self, at: Mark | None, to: Mark, content: Content | None) -> bool:
        instance = self._instance
        if content is None:
            return instance.move("apply", at, to, Delivery(0, False, iter(())))
        replaces = isinstance(content, Change) and content.replaces
        with closing(arrow_rows(content, content.columns, instance.where)) as batches:
            moved = instance.move("apply", at, to, Delivery(content.until, replaces, instance.streamed(batches)))
            # Otherwise a concurrent call may have delivered the rows.
            if moved and at is None and any(rows.num_rows for rows in batches):
                raise instance.wrong("apply", "stored the commit marker without reading all rows of the rebuild")
            return moved
