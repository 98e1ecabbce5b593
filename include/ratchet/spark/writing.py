"""Writing from Spark: what each task does with its rows, and what the driver hears of it."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import astuple, dataclass
from functools import reduce

import pyarrow as pa
from pyspark import TaskContext
from pyspark.sql import DataFrame
from pyspark.sql.types import StringType, StructField, StructType

from ratchet.ledger.work import OffsetRange, Tag
from ratchet.sinks.checksum import MODULUS, batch_checksum
from ratchet.sinks.encoding.binary import encode_batch, wire_batch
from ratchet.sinks.encoding.forms import canonicalize
from ratchet.sinks.port import Sink
from ratchet.sinks.types import ALL
from ratchet.sinks.writer import Into, Writer, Written, check_own
from ratchet.source.coalescing import coalesce
from ratchet.spark.execution.numbering import Numbering
from ratchet.spark.execution.repeats import Positions, check_reports
from ratchet.spark.tasks import collect
from ratchet.spark.version_check import checked
from ratchet.spark.withholding import withholding
from ratchet.transforms.screen import Finding, Screen

PART_BYTES = 2**20
"""So much is sent to the driver at once, or one row where that is more."""

_REPORT = StructType([StructField("report", StringType())])


class CheckFailed(Exception):
    """A row failed a check, so the slice must be screened and written again."""

    def __init__(self, sink: str, findings: list[Finding]):
        super().__init__(f"sink {sink!r} got a bad row that an earlier pass did not. Is the transform deterministic?")
        self.findings = findings


@dataclass(frozen=True)
class Writing:
    """What each Spark task does with its rows for one sink; carried to the workers by value."""

    sink: Sink
    into: Into
    screen: Screen | None = None
    numbers_rows: bool = False
    reports_positions: bool = False

    @property
    def private(self) -> bool:
        return self.into.private

    @withholding
    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Write the batches as a writer of this attempt's own, and report it in one row; no rows, no report."""
        task = TaskContext.get()
        assert task is not None
        tag, findings = Tag(task.partitionId(), task.taskAttemptId()), []
        positions = Positions() if self.reports_positions else None
        inspected = self._inspected(batches)
        try:
            with Writer(self.into, tag, (self.sink,)) as writer:
                for rows, findings in inspected:
                    if findings:
                        raise CheckFailed(self.sink.name, findings)
                    if positions:
                        positions.add(rows)
                    writer.write(self.sink, rows, normalized=self.screen is not None)
                done = writer.finish()[self.sink.name]
        except CheckFailed:
            # The writer has rolled back. The next pass needs the remaining findings too.
            done, findings = Written(), [*{*findings, *(each for _, more in inspected for each in more)}]
        if done.rows or findings:
            report = [self.sink.name, astuple(done), positions and positions.finish(), findings]
            yield pa.record_batch({"report": [json.dumps(report)]})

    def _inspected(self, batches: Iterator[pa.RecordBatch]) -> Iterator[tuple[pa.Table, list[Finding]]]:
        batches = coalesce(batches)
        for batch in Numbering(self.private)(batches) if self.numbers_rows else batches:
            rows = pa.Table.from_batches([batch])
            yield self.screen.inspect(self.sink.name, rows) if self.screen else (rows, [])


def write(outputs: Sequence[tuple[DataFrame, Writing]]) -> dict[str, list[Written]]:
    """Write all outputs in one job, and return by sink only the writers of attempts that Spark accepted.

    A task that Spark runs twice writes its rows twice, as two writers; the driver hears of one.
    Raises CheckFailed, with the findings of all sinks, if a `screen` finds a bad row.
    """
    job = reduce(lambda a, b: a.union(b), (rows.mapInArrow(checked(task), _REPORT) for rows, task in outputs))
    reports = [json.loads(row["report"]) for row in collect(job)]
    if failed := [name for name, *_, findings in reports if findings]:
        raise CheckFailed(failed[0], [Finding(*each) for *_, findings in reports for each in findings])
    names = [task.sink.name for _, task in outputs]
    for name in names:
        check_reports(name, [positions for sink, _, positions, _ in reports if sink == name and positions])
    return {name: [Written(*written) for sink, written, *_ in reports if sink == name] for name in names}


@dataclass(frozen=True)
class _Keeping:
    """What a task would keep of its rows for one sink; nothing is written. Carried to the workers by value."""

    sink: Sink
    ranges: tuple[OffsetRange, ...]
    private: bool

    def _kept(self, batches: Iterator[pa.RecordBatch], combine: Callable[[pa.Table], pa.Table]) -> pa.Table | None:
        """All rows of a task as its sink keeps them: combined, written columns only; None where there are none."""
        tables = [pa.Table.from_batches([batch]) for batch in batches if batch.num_rows]
        if not tables:
            return None
        rows = canonicalize(self.sink.name, pa.concat_tables(tables), self.sink.needed, private=self.private)
        check_own(self.sink, rows, self.ranges)
        kept = combine(rows).select([c.name for c in self.sink.written])
        return kept if kept.num_rows else None


@dataclass(frozen=True)
class Summing(_Keeping):
    """What a task would have kept of its rows; nothing is written."""

    @withholding
    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Report how many rows are kept, with their checksum."""
        kept = self._kept(batches, self.sink.combine)
        if kept is None:
            return
        checksum = sum(batch_checksum(self.sink.written, batch) for batch in kept.combine_chunks().to_batches())
        arrays = [pa.array([kept.num_rows], pa.int64()), pa.array([str(checksum % MODULUS)])]
        yield pa.record_batch(arrays, ["rows", "checksum"])


@dataclass(frozen=True)
class Encoding(_Keeping):
    """The same rows, as PostgreSQL's binary COPY has them, in parts."""

    @withholding
    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """One row for each part."""
        kept = self._kept(batches, self.sink.to_store)
        if kept is None:
            return
        batches = kept.combine_chunks().to_batches(max_chunksize=max(1, kept.num_rows * PART_BYTES // kept.nbytes))
        # Each task's rows are the middle of one COPY.
        for batch in batches:
            part = encode_batch(wire_batch(batch, self.sink.written), self.sink.written)
            yield pa.record_batch([pa.array([part], pa.binary())], ["part"])


def summed(rows: DataFrame, sink: Sink, ranges: tuple[OffsetRange, ...], private: bool = False) -> tuple[int, int]:
    """(rows, checksum) of what a sink would keep of these rows, one row a key where it has keys."""
    reports = (
        _by_key(rows, sink)
        .mapInArrow(checked(Summing(sink, ranges, private)), "rows bigint, checksum string")
        .collect()
    )
    return sum(r.rows for r in reports), sum(int(r.checksum) for r in reports) % MODULUS


def encoded(rows: DataFrame, sink: Sink, ranges: tuple[OffsetRange, ...], private: bool = False) -> Iterator[bytes]:
    """What a sink would keep of these rows, in binary, task by task."""
    parts = _by_key(rows, sink).mapInArrow(checked(Encoding(sink, ranges, private)), "part binary").toLocalIterator()
    return (bytes(row.part) for row in parts)


def _by_key(rows: DataFrame, sink: Sink) -> DataFrame:
    if ALL in sink.key_columns:
        return rows.repartition(1)
    return rows.repartition(*sink.key_names) if sink.key_names else rows
