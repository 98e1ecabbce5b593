"""Finds the values that differ between two decodings of the same records."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import cache
from typing import Any

import numpy as np
import pyarrow as pa

from ratchet.formats.columnar.arrays import Rows
from ratchet.formats.envelope import Opened
from ratchet.formats.fields import Field
from ratchet.formats.mapping import FormatMapping, Link, Relation
from ratchet.spark.losses import report
from ratchet.spark.losses.positions import Position, positions_of
from ratchet.spark.losses.usage import Usage

_ROW_ID = ["_partition", "_offset", "_n"]


class Changes:
    """The links of a mapping by which a sink could lose a value.

    Args:
        unused: The columns that do not matter in a deletion.
    """

    def __init__(self, mapping: FormatMapping, usage: Usage, unused: Collection[str]):
        self.mapping, self._usage, self._unused = mapping, usage, unused
        self._links = [
            link
            for link in mapping.links
            if link.relation is not Relation.UNKNOWN or usage.may_replace(link.old, link.new)
        ]
        self.moved = [link for link in self._links if link.relation is not Relation.SAME]
        # The remedy is validated, which can mean compiling a schema.
        self._absent = cache(lambda old, new: report.absent(mapping.before[old], mapping.after[new]))

    def at_risk(self, opened: Opened) -> list[Link]:
        """Select the links that must be compared in a batch."""
        missing = () if self.mapping.has_same_options else opened.beside
        same = (link for link in self._links if link.relation is Relation.SAME)
        return [*self.moved, *(link for link in same if link.is_rescaled or link.new.column.name in missing)]

    def causes(
        self, links: Sequence[Link], before: pa.RecordBatch, after: pa.RecordBatch
    ) -> dict[Position, report.Cause]:
        """Return the first loss of each record that both batches have."""
        before, after = _aligned(before, after)
        causes: dict[Position, report.Cause] = {}
        for link in links:
            old, new = link.old, link.new
            if emptied := self._positions(new, after, (old.counts(before) > 0) & (new.counts(after) == 0)):
                causes = dict.fromkeys(emptied, self._absent(old.name, new.name)) | causes
            if link.is_rescaled:
                rescaled = self._positions(new, after, _differs(old, new, before, after))
                causes = dict.fromkeys(rescaled, report.rescaled(old, new)) | causes
        return causes

    def signs_of_intent(
        self, links: Sequence[Link], before: pa.RecordBatch, after: pa.RecordBatch
    ) -> Iterator[report.Loss]:
        """Mark the links whose fields both occur, which suggests two different fields instead of a renamed one."""
        for link in links:
            if link.relation is not Relation.SAME and self._has_both_fields(link, before, after):
                yield report.Loss(*self._absent(link.old.name, link.new.name), has_both_fields=True)

    def _has_both_fields(self, link: Link, before: pa.RecordBatch, after: pa.RecordBatch) -> bool:
        old, new = link.old, link.new
        is_renamed = link.relation is Relation.MOVED and old.name != new.name
        if is_renamed or old.overlaps(new) or old.is_positional:
            return False
        if link.relation is Relation.UNKNOWN and new.column.name in self._usage.added:
            return bool(new.counts(after).any())
        # A rename within the transaction also gives both names, but in different records.
        before, after = _aligned(before, after)
        return self.mapping.is_still_read(old) or bool((old.counts(before) * new.counts(after)).any())

    def _positions(self, field: Field, rows: pa.RecordBatch, mask: Rows) -> list[Position]:
        if self.mapping.current.deletes and field.column.name in self._unused:
            mask = mask & ~rows.column("_deleted").to_numpy(zero_copy_only=False)
        return list(positions_of(rows.select(_ROW_ID).filter(pa.array(mask))))


def _aligned(before: pa.RecordBatch, after: pa.RecordBatch) -> tuple[pa.RecordBatch, pa.RecordBatch]:
    """Return the rows that both batches have, in the same order."""
    if before.select(_ROW_ID).equals(after.select(_ROW_ID)):
        return before, after
    left, right = (
        pa.table(batch.select(_ROW_ID)).append_column(name, pa.array(np.arange(batch.num_rows)))
        for name, batch in (("before", before), ("after", after))
    )
    both = left.join(right, _ROW_ID, join_type="inner", use_threads=False)
    return before.take(both["before"].to_numpy()), after.take(both["after"].to_numpy())


def _differs(old: Field, new: Field, before: pa.RecordBatch, after: pa.RecordBatch) -> Rows:
    """Mark the rows whose numbers differ in magnitude. A record with a schema gives the same numbers at any scale."""

    def magnitudes(field: Field, rows: pa.RecordBatch) -> Any:
        values, numbers = field.values(rows)
        return np.bincount(numbers, np.abs(np.array(values.to_pylist(), float)), rows.num_rows)

    sums = magnitudes(old, before), magnitudes(new, after)
    return (old.counts(before) == new.counts(after)) & ~np.isclose(*sums, atol=0)
