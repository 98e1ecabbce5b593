"""The interface through which `ratchet verify` and partial revisions read a destination's rows back."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, ClassVar

from ratchet.destinations.storage.errors import summarize
from ratchet.errors import DestinationRefused, RatchetError
from ratchet.sinks.types import TXID
from ratchet.spec.columns import Column

if TYPE_CHECKING:
    import pyarrow as pa

BATCH_BYTES = 2 << 20


class Reader(ABC):
    """One version of a destination. Methods may raise the errors of the client library."""

    IS_ISOLATED: ClassVar[bool] = True
    """Whether later deliveries leave this version readable and unchanged."""

    @abstractmethod
    def rows(self, columns: Sequence[Column], first: int | None) -> Generator[pa.RecordBatch]:
        """Yield all rows, or at least those from transaction `first` on, in batches of bounded size.

        A batch has those of the columns that are stored, in any type that casts to the declared one. Documents may
        also be their canonical JSON text.
        """

    def counts(self) -> Iterable[tuple[int, int]]:
        """Count the rows that have a txid, as (txid, count) pairs in which a txid may repeat."""
        return count_batches(self.rows([TXID], None))

    def is_lossy(self, column: Column) -> bool:
        """Return whether the stored form of a column does not determine its values."""
        return False


@contextmanager
def reading(where: str, *, private: bool) -> Generator[None]:
    """Translate the errors of a Reader. Damaged data makes client libraries raise exceptions of any class."""
    try:
        yield
    except RatchetError:
        raise
    except Exception as error:
        reason = summarize(getattr(error, "orig", None) or error, private).rstrip(".")
        raise DestinationRefused(f"{where} cannot be read: {reason}. Correct the cause, and try again.") from error


def count_batches(batches: Iterable[pa.RecordBatch]) -> Generator[tuple[int, int]]:
    """Yield the (txid, count) pairs of each batch."""
    for batch in (each for each in batches if TXID.name in each.schema.names):
        for count in batch.column(TXID.name).drop_null().value_counts().to_pylist():
            yield count["values"], count["counts"]
