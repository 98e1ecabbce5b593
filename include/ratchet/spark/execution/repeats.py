"""Refuses a join that repeats a record. Totals and keyed sinks merge rows, after which nothing would show it."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator

import pyarrow as pa
from pyspark.sql import DataFrame

from ratchet.sinks.positions import PositionLog, first_repeat
from ratchet.spark.version_check import checked
from ratchet.transforms.result import repeated_record

_POSITION = ("_partition", "_offset", "_n")


class Positions:
    """Collects the positions of one task's rows, for the driver."""

    def __init__(self) -> None:
        self._log = PositionLog()

    def add(self, rows: pa.Table) -> None:
        # The writer refuses rows without a position.
        if len(known := rows.select(_POSITION).drop_null()):
            self._log.add(known)

    def finish(self) -> str:
        return b64encode(self._log.finish()).decode()


def check_reports(sink: str, reports: Iterable[str]) -> None:
    """Raise TransformError if the tasks' reports have a position twice."""
    if position := first_repeat(map(b64decode, reports)):
        raise repeated_record(sink, *position)


def check_rows(sink: str, rows: DataFrame) -> None:
    """Like `check_reports`, in a job of its own."""
    reports = rows.select(*_POSITION).mapInArrow(checked(_report), "report string").collect()
    check_reports(sink, (row["report"] for row in reports))


def _report(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    positions = Positions()
    for batch in batches:
        positions.add(pa.Table.from_batches([batch]))
    yield pa.record_batch({"report": [positions.finish()]})
