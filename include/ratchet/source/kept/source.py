"""A slice's kept records as the input of Spark tasks."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

import pyarrow as pa
from sqlalchemy import Connection

from ratchet.errors import IncompleteRead
from ratchet.ledger.connection import Ledger
from ratchet.ledger.records import kept
from ratchet.ledger.records.manifest import Manifest
from ratchet.ledger.work import OffsetRange
from ratchet.source.coalescing import coalesce
from ratchet.source.kept import reader


@dataclass(frozen=True)
class KeptSource:
    """The kept records in a slice's `ranges`. A manifest without `kept_at` names the current attempt's own chunks."""

    ledger_url: str = field(repr=False)
    manifest: Manifest
    ranges: tuple[OffsetRange, ...]

    def read(self, part: Sequence[OffsetRange]) -> Iterator[pa.RecordBatch]:
        """Yield the chunks that begin in one part of the slice.

        Raises KeptRecordsDamaged, LedgerUnreachable, or IncompleteRead if the manifest has changed.
        """
        with self.connect() as conn:
            yield from coalesce(self.read_in(conn, part))

    @contextmanager
    def connect(self) -> Generator[Connection]:
        with Ledger(self.ledger_url, name="ratchet kept records") as ledger, ledger.snapshot() as conn:
            yield conn

    def read_in(self, conn: Connection, part: Sequence[OffsetRange]) -> Iterator[pa.RecordBatch]:
        """Like `read`, in the caller's snapshot."""
        manifest = self.manifest
        if manifest.kept_at is not None:
            current = kept.manifest(conn, manifest.pipeline, manifest.txid)
            if current is None or current.contents != manifest.contents:
                raise IncompleteRead(
                    f"{manifest.pipeline}: kept records of transaction {manifest.txid} were erased or deleted "
                    "while they were read. The slice can be retried."
                )
        yield from reader.read(conn, manifest, self.ranges, part)
