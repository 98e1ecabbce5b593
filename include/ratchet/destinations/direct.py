"""The interface of a destination that Spark tasks write directly, as the `into` of an Append."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, ClassVar

from ratchet.destinations.port import Mark, Outside
from ratchet.sinks.staging import Staging

if TYPE_CHECKING:
    from ratchet.ledger.connection import Ledger

Epochs = Collection[tuple[int, int]]
"""Pairs of txid and epoch."""


@dataclass(frozen=True)
class Staged:
    """The files that the votes of a transaction or revision name."""

    txid: int
    revision: int
    manifests: tuple[str, ...]
    """The results of `StagingWriter.pre_commit`."""
    rows: int
    replaces: bool
    """Whether the files replace the destination's rows of the same txid."""
    ledger: Ledger | None = field(default=None, compare=False, repr=False)
    """Gives `check` and `publish` access to chunks that are staged in the ledger."""


class Publisher(Outside, ABC):
    """A client that publishes staged files. Its methods raise the same errors as those of `Outside`."""

    MAX_AGE: ClassVar[timedelta | None] = timedelta(days=1)
    """Older uncommitted files are written again, because the table owner's cleanup may be about to delete them."""
    CHECKS_ON_PUBLISH: ClassVar[bool] = True
    """Whether `publish` repeats `check`. It cannot if an interrupted call makes published data look lost."""

    def check_columns(self) -> None:
        """Raise DestinationRefused if the existing table cannot take the sink's columns. Nothing is changed."""

    @abstractmethod
    def staging(self) -> Staging:
        """Add the sink's missing columns, and return what workers need to write files in the current layout."""

    @abstractmethod
    def check(self, staged: Staged) -> None:
        """Raise StagedFilesUnusable if a manifest or file is missing or changed, or no longer fits the layout."""

    @abstractmethod
    def publish(self, at: Mark, to: Mark, staged: Staged) -> bool:
        """Check the files, then atomically add them and move the marker. Return False if the marker is not `at`."""

    def sweep(self, finished: Callable[[Epochs], Epochs]) -> int:
        """Delete the staged files of finished epochs, and return the number of attempts that they belonged to.

        `finished` selects them from the epochs that have staged files. The default leaves all to the owner's cleanup.
        """
        return 0
