"""Applies a topic's `Limits` to a batch of records, and names the record that exceeds one."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable

import pyarrow as pa

from ratchet.errors import RatchetError
from ratchet.formats.measures import Counts, is_deeper, key_and_header_bytes, lengths
from ratchet.spec.limits import exceeded
from ratchet.spec.source import Topic


class LimitChecks:
    """`place_of` returns the topic and Kafka partition for a value of `_partition`."""

    def __init__(self, topic: Topic, place_of: Callable[[int], tuple[str, int]]):
        self._limits, self._columns, self._place_of = topic.limits, topic.columns, place_of

    def check_records(self, batch: pa.RecordBatch) -> None:
        """Check the limits that need no decoding."""
        if batch.num_rows and len(self._columns) > self._limits.columns:
            raise self.error("columns", batch, 0)
        self.check("record_bytes", batch, key_and_header_bytes(batch) + lengths(batch.column("_value")))

    def check(self, setting: str, batch: pa.RecordBatch, sizes: Counts) -> None:
        """Compare one number for each record with a limit."""
        beyond = sizes > getattr(self._limits, setting)
        if beyond.any():
            raise self.error(setting, batch, int(beyond.argmax()))

    def check_nesting(self, rows: pa.RecordBatch) -> None:
        """Check the declared columns of decoded rows."""

        def fails(count: int) -> bool:
            return any(is_deeper(c.type, rows.column(c.name)[:count], self._limits.nesting) for c in self._columns)

        if fails(rows.num_rows):
            raise self.error("nesting", rows, bisect_left(range(1, rows.num_rows), True, key=fails))

    def error(self, setting: str, batch: pa.RecordBatch, index: int) -> RatchetError:
        """Return the error for one record or row."""
        topic, partition = self._place_of(batch.column("_partition")[index].as_py())
        return exceeded(setting, getattr(self._limits, setting), topic, partition, batch["_offset"][index].as_py())
