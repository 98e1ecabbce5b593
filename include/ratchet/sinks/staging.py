"""The interface through which a Spark task writes a direct sink."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow as pa

    from ratchet.ledger.chunks import Chunk


@dataclass(frozen=True)
class Attempt:
    """One attempt of a Spark task for one sink. `writer` is random, so no two attempts share a name."""

    txid: int
    epoch: int
    writer: int
    scope: str = ""
    """Identifies the destination, if its store may also hold the attempts of others."""

    def __str__(self) -> str:
        return f"{self.txid}-{self.epoch}-{self.writer:016x}" + (self.scope and f"-{self.scope}")

    @classmethod
    def parse(cls, name: str, scope: str = "") -> Attempt | None:
        """Return the attempt with this name, or None if it belongs to another scope."""
        try:
            txid, epoch, writer, *rest = name.split("-")
            return cls(int(txid), int(epoch), int(writer, 16), scope) if "-".join(rest) == scope else None
        except ValueError:
            return None


class StagingWriter(ABC):
    """Writes one attempt's rows where no reader sees them."""

    @abstractmethod
    def write(self, rows: pa.RecordBatch) -> None:
        """Add rows that have the declared columns, with documents as text, and the metadata columns."""

    def take_chunks(self) -> Sequence[Chunk]:
        """Return the output of the last `write` that the task must store in the ledger, if any."""
        return ()

    @abstractmethod
    def pre_commit(self) -> str:
        """Make the rows durable, and return the manifest reference by which a commit publishes them.

        The reference is stored in the ledger, so it must be short and contain no values.
        """

    @abstractmethod
    def close(self) -> None:
        """Release open files, whether or not `pre_commit` was called."""


class Staging(ABC):
    """A destination's layout and credentials, which are pickled for Spark's workers."""

    @abstractmethod
    def begin(self, attempt: Attempt) -> StagingWriter:
        """Start writing an attempt's rows."""
