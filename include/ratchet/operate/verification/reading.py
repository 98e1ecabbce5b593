"""Reads a destination for `verify`, with progress."""

# pyarrow has no type stubs.
# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false
# pyright: reportUnknownParameterType=false

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import replace

import pyarrow as pa  # pyright: ignore[reportMissingTypeStubs]: it has none
from sqlalchemy import Connection, select

from ratchet.destinations.reader import Reader
from ratchet.ledger import schema
from ratchet.ledger.work import counted
from ratchet.sinks.encoding.stored_sums import Exclusion, RowLayout, Sums, sums_by_txid
from ratchet.sinks.port import Sink
from ratchet.spec.columns import Column

UNREADABLE = "ratchet cannot read this kind of destination back"
_PROGRESS_ROWS = 1_000_000


def scan(
    reader: Reader,
    sink: Sink,
    columns: Iterable[Column],
    layout_of: Callable[[int], RowLayout],
    first: int,
    say: Callable[[str], None],
    excluded: Exclusion | None = None,
) -> Sums:
    """Sum a destination's rows from transaction `first` on. A renamed column may still have its previous name."""
    wanted = {column.name: column for column in (*columns, *sink.sent)}
    previous = {old: new for new, old in sink.renamed if new in wanted and old not in wanted}
    wanted |= {old: replace(wanted[new], name=old) for old, new in previous.items()}
    since = first if first > 1 else None

    def renamed(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        rows = 0
        for batch in batches:
            rows += len(batch)
            if rows % _PROGRESS_ROWS < len(batch):
                say(f"{sink.name}, {rows:,} rows")
            names = batch.schema.names
            yield batch.rename_columns({old: new for old, new in previous.items() if old in names and new not in names})

    with closing(reader.rows(list(wanted.values()), since)) as batches:
        return sums_by_txid(renamed(batches), layout_of, since, excluded)


def changed_after(conn: Connection, pipeline: str, step: int) -> dict[int, int]:
    """Return the newest revision of each transaction that was committed or revised after a sequence number."""
    c = schema.steps.c
    query = select(c.txid, c.revision).where(c.pipeline == pipeline, c.step > step).order_by(c.step)
    return {txid: revision for txid, revision in conn.execute(query)}


def source_lookup(conn: Connection, pipeline: str) -> Callable[[int], int]:
    """Return a function that gives a transaction's `_source`, which the checksums in votes do not cover."""
    c = schema.sources.c
    query = select(c.source, c.first_txid).where(c.pipeline == pipeline, c.first_txid.is_not(None))
    starts = conn.execute(query).all()
    return lambda txid: max((source for source, start in starts if start <= txid), default=0)


def foreign_rows(address: str, sums: Sums) -> list[str]:
    """Describe the rows that a scan has ignored."""
    return [f"{address}: {counted(sums.without_txid, 'row')} without a _txid"] if sums.without_txid else []
