"""Reads the records of a task's small slices together, because a connection costs more than one of them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

import pyarrow as pa

from ratchet.errors import RatchetError
from ratchet.ledger.work import OffsetRange
from ratchet.sinks.encoding.spans import outside_ranges
from ratchet.source.coalescing import coalesce
from ratchet.source.kept.source import KeptSource
from ratchet.spark.execution.intake import Intake
from ratchet.spark.execution.tally import Tally

_MAX_BYTES = 32 * 2**20


@dataclass(frozen=True)
class _Prefetched:
    batches: Sequence[pa.RecordBatch]

    def read(self, part: Sequence[OffsetRange]) -> Iterator[pa.RecordBatch]:
        for batch in self.batches:
            if len(own := batch.filter(~outside_ranges(batch["_partition"], batch["_offset"], part))):
                yield own


def prefetched(intakes: Sequence[Intake]) -> Sequence[Intake]:
    """Return intakes that have their records. If anything is unusual, each one reads its own, and reports it."""
    tally, kept = Tally(), [each.kept for each in intakes if each.kept]
    try:
        if len(kept) == len(intakes):
            batches = _within_limit(coalesce(_kept_records(kept)))
        elif not (kept or any(each.letters for each in intakes)):
            ranges = _joined(r for each in intakes for part in each.parts or () for r in part)
            batches = _within_limit(intakes[0].read_part(ranges, tally))
        else:
            return intakes
    except RatchetError:
        return intakes
    if batches is None or tally.warnings:
        return intakes
    return [replace(each, prefetched=_Prefetched(batches).read) for each in intakes]


def _kept_records(sources: Sequence[KeptSource]) -> Iterator[pa.RecordBatch]:
    with sources[0].connect() as conn:
        for source in sources:
            yield from source.read_in(conn, source.ranges)


def _within_limit(batches: Iterable[pa.RecordBatch]) -> list[pa.RecordBatch] | None:
    held, size = list[pa.RecordBatch](), 0
    for batch in batches:
        if (size := size + batch.nbytes) > _MAX_BYTES:
            return None
        held.append(batch)
    return held


def _joined(ranges: Iterable[OffsetRange]) -> list[OffsetRange]:
    """Merge adjacent ranges, each of which would take a request."""
    joined: list[OffsetRange] = []
    for r in sorted(ranges):
        if joined and (joined[-1].partition, joined[-1].until_offset) == (r.partition, r.from_offset):
            joined[-1] = replace(joined[-1], until_offset=r.until_offset)
        else:
            joined.append(r)
    return joined
