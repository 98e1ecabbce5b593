"""The positions of a direct sink's rows, which a vote checks in place of the rows themselves.

A writer registers them in the ledger as runs of consecutive offsets, so an unfiltered partition takes one run per
batch. The checks mirror those in `delta`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
from sqlalchemy import ColumnElement, Connection, Select, func, select

from ratchet.ledger import writers
from ratchet.ledger.schema import dead_letter_deltas
from ratchet.ledger.work import OffsetRange, counted
from ratchet.sinks import delta
from ratchet.sinks.port import Rows, Sink

Numbers = npt.NDArray[np.int64]
_SCHEMA = pa.schema([pa.field(name, pa.int64(), nullable=False) for name in ("partition", "n", "first", "length")])


class PositionLog:
    """Collects the positions of one writer's rows."""

    def __init__(self) -> None:
        import pyarrow.parquet as pq

        self._buffer = pa.BufferOutputStream()
        options: dict[str, Any] = {"column_encoding": "DELTA_BINARY_PACKED", "compression": "zstd"}
        self._file = pq.ParquetWriter(self._buffer, _SCHEMA, use_dictionary=False, write_statistics=False, **options)

    def add(self, rows: pa.Table) -> None:
        """Record at least one row."""
        partition, n, offset = (rows.column(name).to_numpy() for name in ("_partition", "_n", "_offset"))
        if n.any() or (np.diff(offset) < 0).sum() > len(offset) // 100:
            order = np.lexsort((offset, n, partition))
            partition, n, offset = partition[order], n[order], offset[order]
        breaks = (np.diff(offset) != 1) | (np.diff(partition) != 0) | (np.diff(n) != 0)
        starts = np.concatenate([[0], np.flatnonzero(breaks) + 1])
        runs = partition[starts], n[starts], offset[starts], np.diff(starts, append=len(offset))
        self._file.write_table(pa.table([column.astype(np.int64) for column in runs], schema=_SCHEMA))

    def finish(self) -> bytes:
        """Return the stored form."""
        self._file.close()
        return self._buffer.getvalue().to_pybytes()


@dataclass(frozen=True)
class _Runs:
    """The runs of one partition, sorted by `n` and `first`. `until` is exclusive."""

    partition: int
    n: Numbers
    first: Numbers
    until: Numbers

    @property
    def repeated(self) -> int | None:
        """An offset that occurs twice with the same `n`."""
        repeats = np.flatnonzero((self.n[1:] == self.n[:-1]) & (self.first[1:] < self.until[:-1]))
        return int(self.first[repeats[0] + 1]) if len(repeats) else None

    def containing(self, offsets: Numbers) -> tuple[Numbers, Numbers]:
        """Return the slice of the sorted offsets that lies in each run, as its start and end."""
        return np.searchsorted(offsets, self.first), np.searchsorted(offsets, self.until)


def position_fault(conn: Connection, rows: Rows, ranges: Iterable[OffsetRange]) -> str | None:
    """Describe a wrong row count, a position outside the ranges or a repeated position, if there is one."""
    runs = list(_runs(conn, rows))
    count = sum(int((each.until - each.first).sum()) for each in runs)
    if count != rows.count:
        return f"found {counted(count, 'row')}, but the ledger records {rows.count:,}"
    for each in runs:
        if foreign := delta.range_fault(ranges, each.partition, int(each.first.min()), int(each.until.max()) - 1):
            return foreign
        if (offset := each.repeated) is not None:
            return f"rows of partition {each.partition}, offset {offset} have {delta.DUPLICATE}"
    return None


def first_repeat(logs: Iterable[bytes]) -> tuple[int, int] | None:
    """Return the partition and offset of a position that the logs have twice, if there is one."""
    return next(((each.partition, each.repeated) for each in _decoded(logs) if each.repeated is not None), None)


def overlap(conn: Connection, rows: Rows, dead_offsets: Callable[[int], Numbers]) -> str | None:
    """Describe a record that is both a row and a dead letter, if there is one."""
    for each in _runs(conn, rows):
        offsets = dead_offsets(each.partition)
        start, end = each.containing(offsets)
        if len(both := start[start < end]):
            return delta.overlap_message(each.partition, int(offsets[both[0]]))
    return None


def release_fault(conn: Connection, sink: Sink, rows: Rows, taken: Iterable[ColumnElement[bool]]) -> str | None:
    """Describe a row of a release whose record is not among the released dead letters, if there is one."""
    released = read_offsets(conn, select(dead_letter_deltas.c._partition, dead_letter_deltas.c._offset).where(*taken))
    for each in _runs(conn, rows):
        offsets = released(each.partition)
        start, end = each.containing(offsets)
        if len(incomplete := np.flatnonzero(end - start != each.until - each.first)):
            run = np.arange(int(each.first[incomplete[0]]), int(each.until[incomplete[0]]))
            return delta.not_released(each.partition, int(np.setdiff1d(run, offsets)[0]))
    return None


def _runs(conn: Connection, rows: Rows) -> Iterator[_Runs]:
    return _decoded(writers.positions(conn, rows.writers))


def _decoded(logs: Iterable[bytes]) -> Iterator[_Runs]:
    import pyarrow.parquet as pq

    stored = [pq.ParquetFile(pa.BufferReader(each)).read() for each in logs]
    if not any(map(len, stored)):
        return
    partition, n, first, length = (column.to_numpy() for column in pa.concat_tables(stored).columns)
    order = np.lexsort((first, n, partition))
    for part in np.split(order, np.flatnonzero(np.diff(partition[order])) + 1):
        yield _Runs(int(partition[part[0]]), n[part], first[part], first[part] + length[part])


def read_offsets(conn: Connection, query: Select[*tuple[Any, ...]]) -> Callable[[int], Numbers]:
    """Run a query for positions, and return a function that gives a partition's sorted offsets."""
    partition, offset = query.subquery().c
    packed = select(partition, func.string_agg(func.int8send(offset), b"")).group_by(partition)
    offsets = {number: np.sort(np.frombuffer(data, ">i8").astype(np.int64)) for number, data in conn.execute(packed)}
    return lambda number: offsets.get(number, np.empty(0, np.int64))
