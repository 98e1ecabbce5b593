"""Numbers the rows that a SQL generator, such as `explode`, produces from each record."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from ratchet.spark.withholding import withholding


@dataclass(frozen=True)
class Numbering:
    """The Spark task that sets `_n` to 0, 1, … within each record. A record's rows must be adjacent."""

    private: bool

    @withholding
    def __call__(self, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        """Renumber the batches. A record's rows may continue in the next batch."""
        last, count = None, 0
        for batch in batches:
            if not batch.num_rows:
                continue
            partitions, offsets = (batch.column(name).to_numpy() for name in ("_partition", "_offset"))
            changes = (partitions[1:] != partitions[:-1]) | (offsets[1:] != offsets[:-1])
            firsts = np.flatnonzero(np.concatenate(([True], changes)))
            lengths = np.diff(firsts, append=batch.num_rows)
            numbers = np.arange(batch.num_rows) - np.repeat(firsts, lengths)
            if (partitions[0], offsets[0]) == last:
                numbers[: lengths[0]] += count
            last, count = (partitions[-1], offsets[-1]), int(numbers[-1]) + 1
            index = batch.schema.get_field_index("_n")
            yield batch.set_column(index, batch.schema.field(index), pa.array(numbers, pa.int32()))
