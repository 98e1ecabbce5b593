"""Reads a slice's committed rows and dead letters from the ledger database, on Spark's workers."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import cache, cached_property
from typing import Any

import numpy as np
import pyarrow as pa
from sqlalchemy import ARRAY, BigInteger, ColumnElement, Select, Subquery, func, literal, select, tuple_

from ratchet.formats.columnar.arrays import Rows
from ratchet.ledger import letters
from ratchet.ledger.connection import Ledger, be_patient
from ratchet.ledger.schema import dead_letter_deltas
from ratchet.ledger.work import SliceWork
from ratchet.sinks.port import Sink
from ratchet.spark.losses.positions import Position

Cells = dict[Position, list[Any]]
"""The values of one column or field in the rows of each record, without nulls."""


class DeadLetters:
    """The positions of a slice's committed dead letters, which are read from the ledger on first use."""

    def __init__(self, work: SliceWork):
        self._work = work

    @cached_property
    def _offsets(self) -> dict[int, Rows]:
        c, token = dead_letter_deltas.c, self._work.token
        query = select(c._partition, _packed(c._offset)).group_by(c._partition)
        query = query.where(*letters.taken(token.pipeline, token.txid, ""), letters.within(self._work.ranges))
        return {partition: np.sort(_unpacked(offsets)) for partition, offsets in _fetch(self._work, query)}

    def __contains__(self, position: Position) -> bool:
        partition, offset = position
        offsets = self._offsets.get(partition)
        return offsets is not None and offsets[offsets.searchsorted(offset, "right") - 1] == offset

    def select(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        """Return the rows whose records were dead letters."""
        partitions, offsets = (rows.column(name).to_numpy() for name in ("_partition", "_offset"))
        mask = np.zeros(len(rows), bool)
        for partition in self._offsets.keys() & np.unique(partitions).tolist():
            known = self._offsets[partition]
            mask |= (partitions == partition) & (known[known.searchsorted(offsets, "right") - 1] == offsets)
        return rows.filter(pa.array(mask))


class StoredSink:
    """The committed result of a slice in one sink.

    `columns` are the committed columns that the sink still declares. `inputs` are the columns from which it gets them,
    which have other names in an `Accumulate`.
    """

    def __init__(self, work: SliceWork, sink: Sink):
        assert work.baseline is not None, "only a revision is compared"
        self._work, self._sink, self._writers = work, sink, work.baseline.writers.get(sink.name, ())
        committed = {name for commit in work.baseline.commits for name in commit.columns.get(sink.name, ())}
        self.columns = [column for column in sink.declared if column.name in committed]
        self.inputs = {c.name for c in sink.needed if not committed.isdisjoint(sink.stored_as(c.name, c.name))}
        self.is_traceable = sink.has_positions and not sink.is_direct
        """Whether a record's rows can be looked up."""
        self._filled = cache(self._read_filled)

    def cells(self, positions: Collection[Position], limit: int | None) -> dict[str, Cells]:
        """Return up to `limit` rows of these records, by column. The result is empty if they have none."""
        if not (self.is_traceable and positions):
            return {}
        c = self._rows.c
        wanted = select(*(func.unnest(literal(list(each), ARRAY(BigInteger))) for each in zip(*positions, strict=True)))
        query = select(c._partition, c._offset, *(c[column.name] for column in self.columns))
        query = query.where(tuple_(c._partition, c._offset).in_(wanted)).order_by(c._partition, c._offset, c._n)
        result: dict[str, Cells] = {}
        for partition, offset, *values in _fetch(self._work, query.limit(limit)):
            for column, value in zip(self.columns, values, strict=True):
                cells = result.setdefault(column.name, {})
                if value is not None:
                    cells.setdefault((partition, offset), []).append(value)
        return result

    def with_value(self, column: str, rows: pa.RecordBatch) -> Iterator[Position]:
        """Yield the positions of those rows whose committed version has a value in the column."""
        partitions, offsets, numbers = (rows.column(name).to_numpy() for name in ("_partition", "_offset", "_n"))
        for (partition, n), filled in self._filled(column).items():
            some = offsets[(partitions == partition) & (numbers == n)]
            yield from (
                (partition, int(offset)) for offset in some[filled[filled.searchsorted(some, "right") - 1] == some]
            )

    @cached_property
    def sums(self) -> dict[str, float]:
        """The slice's total of each input column that an `Accumulate` adds up."""
        names = [name for name in self.inputs if f"{name}_sum" in self._sink.stored_as(name, name)]
        if not names:
            return {}
        c = self._rows.c
        query = select(*(func.sum(c[f"{name}_sum"]) for name in names)).where(c._writer.in_(self._writers))
        (totals,) = _fetch(self._work, query)
        return {name: float(total) for name, total in zip(names, totals, strict=True) if total is not None}

    @cached_property
    def _rows(self) -> Subquery:
        return self._sink.rows_of(self._work.token.pipeline, self._work.token.txid).subquery()

    def _read_filled(self, column: str) -> dict[tuple[int, int], Rows]:
        c = self._rows.c
        query = select(c._partition, c._n, _packed(c._offset)).group_by(c._partition, c._n)
        query = query.where(c[column].is_not(None), letters.within(self._work.ranges))
        return {(partition, n): np.sort(_unpacked(offsets)) for partition, n, offsets in _fetch(self._work, query)}


def _packed(offset: ColumnElement[int]) -> ColumnElement[bytes]:
    # A list of millions of Python integers would be five times as large.
    return func.string_agg(func.int8send(offset), b"")


def _unpacked(offsets: bytes) -> Rows:
    return np.frombuffer(offsets, ">i8").astype(np.int64)


def _fetch(work: SliceWork, query: Select[*tuple[Any, ...]]) -> Sequence[Any]:
    with Ledger(work.ledger_url, name="ratchet loss check") as ledger, ledger.snapshot() as conn:
        be_patient(conn)
        return conn.execute(query).all()
