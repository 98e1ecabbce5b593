"""Encodes the rows that a keyed sink's delta does not show, so that a correction can replace single records.

An Upsert's or First's chunks have the rows that lost against another of their key. An Accumulate's have all rows,
before they are added up. Each chunk is a Parquet file with the column names and types of the commit that wrote it.
"""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false, reportMissingTypeStubs=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import starmap
from operator import eq
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from sqlalchemy import Connection

from ratchet.errors import NotRevisable
from ratchet.ledger import row_chunks
from ratchet.ledger.row_chunks import Chunk
from ratchet.ledger.work import OffsetRange
from ratchet.sinks.accumulate import Accumulate
from ratchet.sinks.combine import ROW_NUMBER
from ratchet.sinks.encoding.forms import written_schema
from ratchet.sinks.port import Sink, Voted
from ratchet.sinks.types import POSITION
from ratchet.spec.columns import Column

Measures = Sequence[str] | None
"""The columns of an Accumulate that some rows contribute to. Rows do not count in those that were added later."""


class Decoded(NamedTuple):
    """Rows with a sink's current columns. `chunk` is their encoded form, if it has exactly these rows and columns."""

    rows: pa.Table
    measures: Measures = None
    chunk: Chunk | None = None
    is_released: bool = False
    """Whether a release may have written it. Its rows can then have lost against those of another slice."""


def split(
    sink: Sink, rows: pa.Table, measures: Measures = None, chunk: Chunk | None = None
) -> tuple[pa.Table, Chunk | None]:
    """Return the rows for a keyed sink's delta, and a chunk of the others."""
    if isinstance(sink, Accumulate):
        chunk = chunk or encode(sink, rows, sink.measures if measures is None else measures)
        return combined(sink, rows, measures), chunk
    stored = sink.to_store(rows.append_column(ROW_NUMBER, pa.array(np.arange(len(rows)))))
    if len(stored) == len(rows):
        return stored.drop_columns(ROW_NUMBER), None
    has_lost = np.ones(len(rows), np.bool_)
    has_lost[stored[ROW_NUMBER].to_numpy()] = False
    return stored.drop_columns(ROW_NUMBER), encode(sink, rows.filter(has_lost), None)


def combined(sink: Sink, rows: pa.Table, measures: Measures) -> pa.Table:
    """Return only the rows for the delta."""
    stored = sink.to_store(rows)
    for name in set(sink.measures) - set(measures) if isinstance(sink, Accumulate) and measures is not None else ():
        stored = stored.set_column(stored.column_names.index(name), name, pa.nulls(len(stored), stored[name].type))
    return stored


def read(
    conn: Connection, pipeline: str, sink: Sink, committed: Voted, ranges: Sequence[OffsetRange] | None = None
) -> Iterator[Decoded]:
    """Yield a transaction's chunks with the sink's current columns. Raises NotRevisable if one is damaged."""
    schema, is_released = written_schema(_columns(sink)), bool(committed.parts)
    for part in committed.parts or (committed,):
        for chunk in row_chunks.read(conn, pipeline, committed.txid, sink.name, part.revision, ranges):
            if chunk is None:
                raise NotRevisable(f"{pipeline}: transaction {committed.txid}: a chunk of {sink.name} is damaged")
            rows = pq.ParquetFile(pa.BufferReader(chunk.data)).read(use_threads=False)
            names = list(_stored_names(sink, rows.column_names, chunk.measures, part.names))
            stored = {new: rows[old] for new, old in names}
            columns = [stored.get(each.name, pa.nulls(len(rows))).cast(each.type) for each in schema]
            measures = chunk.measures and [*map(part.names, chunk.measures)]
            is_current = (rows.column_names, measures) == (schema.names, chunk.measures) and all(starmap(eq, names))
            yield Decoded(pa.table(columns, schema=schema), measures, chunk if is_current else None, is_released)


def _columns(sink: Sink) -> tuple[Column, ...]:
    return sink.written if sink.has_positions else (*sink.needed, *POSITION)


def _stored_names(
    sink: Sink, names: Sequence[str], measures: Measures, current: Callable[[str], str]
) -> Iterator[tuple[str, str]]:
    """Yield pairs of a current and a stored name. The ledger records the renames of measures, not of their inputs."""
    yield from ((current(name), name) for name in names)
    for measure in measures or ():
        if isinstance(sink, Accumulate) and (aggregate := sink.aggregates.get(current(measure))):
            yield aggregate[0].name, measure.rpartition("_")[0]


def encode(sink: Sink, rows: pa.Table, measures: Measures) -> Chunk:
    rows, buffer = rows.select([column.name for column in _columns(sink)]), pa.BufferOutputStream()
    numbers = [f.name for f in rows.schema if pa.types.is_integer(f.type) or pa.types.is_timestamp(f.type)]
    pq.write_table(
        rows,
        buffer,
        compression="zstd",
        compression_level=1,
        use_dictionary=False,
        column_encoding=dict.fromkeys(numbers, "DELTA_BINARY_PACKED"),
        write_statistics=False,
        store_schema=False,
    )
    return Chunk(len(rows), measures, buffer.getvalue().to_pybytes())
