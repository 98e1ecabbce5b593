"""The objects that ratchet passes to a user's destination class."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ratchet.destinations.connections import ConnectionFields

if TYPE_CHECKING:
    import pyarrow as pa


@dataclass(frozen=True)
class Context:
    """The argument of the constructor."""

    pipeline: str
    sink: str
    target: str
    schema: pa.Schema
    """The sink's columns, followed by the metadata columns such as `_txid`."""
    key: tuple[str, ...]
    """The key columns, or none for an Append."""
    connection: ConnectionFields | None
    """The connection's `host`, `port`, `schema`, `login`, `password` and `extra`."""


class Delivery:
    """The rows of one `apply`, as Arrow record batches that can be iterated once.

    A keyed sink delivers the current row of each changed key. A null `_txid` means that the key was deleted.
    """

    def __init__(self, txid: int, replaces: bool, batches: Iterator[pa.RecordBatch]):
        self.txid = txid
        """The last transaction that it covers, or 0 for a call that only moves the commit marker."""
        self.replaces = replaces
        """Whether the rows replace those that an Append has delivered with the same `_txid`."""
        self._batches: Iterator[pa.RecordBatch] | None = batches

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        batches, self._batches = self._batches, None
        if batches is None:
            raise RuntimeError("A delivery can be iterated only once. Use list(batch) to keep its rows.")
        return batches
