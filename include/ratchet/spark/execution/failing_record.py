"""Finds the record for which a UDF fails, by transforming halves of the cached records.

Spark does not tell a UDF which row it has. Halving works because a transform's result does not depend on the batch.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress

from pyspark.errors import PythonException
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from ratchet.ledger.work import OffsetRange, SliceWork
from ratchet.spark.failure import is_of_a_udf
from ratchet.transforms.positions import first_failing

Transform = Callable[[DataFrame], Iterable[DataFrame]]


@contextmanager
def naming_the_record(work: SliceWork, records: DataFrame, transform: Transform) -> Iterator[None]:
    """If a UDF fails in the block, add the position of the first record that fails to the error's notes."""
    try:
        yield
    except PythonException as error:
        # A failure of the search must not replace the UDF's error.
        with suppress(Exception):
            if is_of_a_udf(error) and (position := _search(work.ranges, records, transform)):
                error.add_note(f"record {work.topics.said(position[0])} offset {position[1]}")
        raise


def _search(ranges: Sequence[OffsetRange], records: DataFrame, transform: Transform) -> list[int] | None:
    position = F.array(F.col("_partition").cast("bigint"), "_offset")

    def fails(first: int, last: int) -> bool:
        bounds = (F.lit(_position(ranges, index)) for index in (first, last))
        try:
            for frame in transform(records.where(position.between(*bounds))):
                frame.write.save(format="noop", mode="overwrite")
        except PythonException:
            return True
        return False

    index = first_failing(sum(map(len, ranges)), fails)
    return None if index is None else _position(ranges, index)


def _position(ranges: Sequence[OffsetRange], index: int) -> list[int]:
    """Return the partition and the offset at an index into all the ranges."""
    for each in sorted(ranges, key=lambda each: (each.partition, each.from_offset)):
        if index < len(each):
            return [each.partition, each.from_offset + index]
        index -= len(each)
    raise IndexError(index)
