"""Compares decoded values with the committed rows, for a code version whose formats are not in the ledger."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
import pyarrow as pa

from ratchet.formats.drift import ignored_by
from ratchet.formats.envelope import Envelope, Opened
from ratchet.formats.fields import Field, fields_of
from ratchet.ledger.baseline import Baseline
from ratchet.spark.losses import declarations, report
from ratchet.spark.losses.positions import Position, positions_of, rows_at
from ratchet.spark.losses.report import Loss
from ratchet.spark.losses.stored import Cells, DeadLetters, StoredSink
from ratchet.spark.losses.usage import Usage
from ratchet.spec.source import Topic
from ratchet.spec.types import Integer
from ratchet.values.drift import Drift

_SAMPLE = 100
"""The number of committed rows that show how one code version read a field."""


class StoredComparison:
    """Finds the losses that an inferred declaration cannot show, in one task's records of a topic."""

    def __init__(
        self,
        baseline: Baseline,
        topic: Topic,
        sinks: Sequence[StoredSink],
        usage: Usage,
        unused: Collection[str],
        envelope: Callable[[Topic], Envelope],
        dead_letters: DeadLetters,
        describe: Callable[[Position], str],
        *,
        is_corrected: bool,
    ):
        self._topic, self._unused, self._envelope, self._dead_letters = topic, unused, envelope, dead_letters
        self._sinks, self._describe, self._has_transform = sinks, describe, usage.has_transform
        self._usage, self._is_verbatim = usage, not (usage.has_transform or is_corrected)
        # A release can have read its records differently, so neither a sample nor the load's drift covers them.
        self._is_uniform = len(baseline.commits) == 1
        drift = map(Drift.from_json, baseline.drift)
        self._drift = next((each for each in drift if each.topic == topic.title), None)
        self._unread = {each.field for each in self._drift.undeclared} if self._drift else set[str]()
        self._declared = fields_of(topic)
        self._fields = [field for field in self._declared.values() if self._sinks_of(field)]
        self._added = [f for f in self._declared.values() if f.column.name in usage.added and f not in self._fields]
        never_read = self._unread if self._is_uniform else set[str]()
        self._unconfirmed = [
            field
            for field in self._fields
            if field.scale is not None and field.is_number and not set(map(str, field.column.sources)) <= never_read
        ]
        self._batch_drift: Drift | None = None
        self._predecessors: dict[str, Field | None] = {}
        self.warnings: set[str] = set()

    def losses(self, records: pa.RecordBatch, opened: Opened) -> Iterator[Loss]:
        if self._unconfirmed:
            schemaless = set(positions_of(self._without_scales.open(records).dead))
            for field in tuple(self._unconfirmed):
                yield from self._rescaled(field, self._used(field, opened.rows), schemaless)
        has_same_columns = self._drift and opened.drift and self._drift.declaration == opened.drift.declaration
        if not (self._is_uniform and has_same_columns):
            self._batch_drift = opened.drift
            for field in (*self._fields, *self._added):
                yield from self._emptied(field, self._used(field, opened.rows), records)

    @cached_property
    def _without_scales(self) -> Envelope:
        return self._envelope(declarations.without_scales(self._topic, self._unconfirmed))

    def _rescaled(self, field: Field, rows: pa.RecordBatch, schemaless: Collection[Position]) -> Iterator[Loss]:
        """Look for committed values that confirm the scale at which the field is read now."""
        name, sinks, cause = field.column.name, self._sinks_of(field), report.unconfirmed(field)
        yield from self._subtotal(cause, field, rows)
        decoded = {at: values for at, values in self._cells(field, rows_at(rows, schemaless)).items() if any(values)}
        exposed = set() if all(sink.is_traceable for sink in sinks) else set(decoded)
        confirmed = set[Position]()
        for sink in sinks:
            stored = sink.cells(decoded, _SAMPLE if self._is_uniform else None)
            for column in (each for each in sink.columns if self._has_transform or each.name == name):
                cells = stored.get(column.name, {})
                exposed |= cells.keys()
                # Another integer column, such as a quantity or an amount in cents, could match a wrong scale.
                if column.name != name and isinstance(column.type, Integer):
                    continue
                shifts = {at: _shift(values, decoded[at]) for at, values in cells.items()}
                same = {at for at, shift in shifts.items() if shift == 0}
                if self._is_uniform and 2 * len(same) > len(cells):
                    self._unconfirmed.remove(field)
                    yield Loss(*cause, is_refuted=True)
                    return
                confirmed |= same
                if not self._has_transform and (shift := next(filter(None, shifts.values()), None)):
                    earlier = replace(field, scale=(field.scale or 0) - shift)
                    affected = decoded if self._is_uniform else cells.keys() - same
                    yield from self._loss(report.rescaled(earlier, field), affected)
                    return
        if exposed - confirmed:
            yield from self._loss(cause, decoded.keys() - confirmed)

    def _emptied(self, field: Field, rows: pa.RecordBatch, records: pa.RecordBatch) -> Iterator[Loss]:
        """Look for committed values of the records in which the field is null now."""
        name, cause = field.column.name, report.absent(field, field)
        empty = rows.filter(rows.column(name).is_null())
        traceable = [sink for sink in self._sinks_of(field) if sink.is_traceable]
        if self._is_verbatim and traceable:
            if empty.num_rows and (lost := {at for sink in traceable for at in sink.with_value(name, empty)}):
                old = self._predecessor(field, rows_at(empty, lost), records)
                yield from self._loss(report.absent(old, field) if old else cause, lost)
        elif empty.num_rows and (old := self._predecessor(field, empty, records)):
            before = self._decode(rows_at(records, set(positions_of(empty))), [str(old.column)])
            yield from self._loss(report.absent(old, field), self._cells(old, before.rows))
        elif self._is_verbatim and (subtotal := list(self._subtotal(cause, field, rows))):
            yield from subtotal
            yield from self._loss(cause, {at for at in positions_of(empty) if at not in self._dead_letters})

    def _predecessor(self, field: Field, empty: pa.RecordBatch, records: pa.RecordBatch) -> Field | None:
        """Return an undeclared field that the earlier code read in these rows, possibly in place of `field`."""
        if field.name not in self._predecessors:
            sinks, positions = self._sinks_of(field), {at for at in positions_of(empty) if at not in self._dead_letters}
            stored = [cells for sink in sinks for cells in sink.cells(positions, _SAMPLE).values() if cells]
            if not positions or (sinks and not stored and all(sink.is_traceable for sink in sinks)):
                return None
            sample = rows_at(records, {at for cells in stored for at in cells} or set(sorted(positions)[:_SAMPLE]))
            candidates = self._formerly_read(field, sample, stored)
            self._predecessors[field.name] = min(candidates, key=lambda old: not old.resembles(field), default=None)
        return self._predecessors[field.name]

    def _formerly_read(self, field: Field, sample: pa.RecordBatch, stored: Sequence[Cells]) -> Iterator[Field]:
        """Yield the undeclared fields that the earlier drift omits, or that alone have a committed column's values."""
        opened = self._decode(sample, [])
        if not opened.drift:
            return
        declared = [self._cells(each, opened.rows) for each in self._declared.values()]
        unexplained = [cells for cells in stored if not any(_is_copy(cells, each) for each in declared)]
        for each in opened.drift.undeclared:
            if not each.column or each.field in self._unread:
                continue
            # The earlier sample can have missed a rare field.
            was_declared = 2 * each.rows >= opened.drift.sampled and self._is_new_drift(field, each.field)
            was_declared |= each.field in self._usage.stored and field in self._added
            is_unknown = not self._has_all_names and field in self._fields
            if was_declared or unexplained or is_unknown:
                rows = self._decode(sample, [each.column]).rows
                fields = fields_of(declarations.extended(self._topic, [each.column]))
                for old in (fields[name] for name in fields if name not in self._declared):
                    if not self._usage.may_replace(old, field):
                        continue
                    is_stored = any(_is_copy(cells, self._cells(old, rows)) for cells in unexplained)
                    if was_declared or (is_stored and old.resembles(field)):
                        yield old
                    elif is_unknown and old.resembles(field):
                        self.warnings.add(report.possible_rename(self._topic.title, field))

    @property
    def _has_all_names(self) -> bool:
        """Whether the load named every field that it did not read."""
        return self._drift is not None and self._drift.undeclared_count <= len(self._drift.undeclared)

    def _is_new_drift(self, field: Field, undeclared: str) -> bool:
        """Whether the load reported neither the undeclared field nor the absence of `field`, although it would have."""
        before, now, source = self._drift, self._batch_drift, str(field.column.source)
        if not (before and now and self._has_all_names):
            return False
        was_absent, is_absent = (any(each.field == source for each in drift.vanished) for drift in (before, now))
        is_added = source in self._unread or (is_absent and not was_absent)
        # The drift of a private pipeline has only a count.
        is_counted = now.undeclared_count > 0 and not now.undeclared and not ignored_by(self._topic)(undeclared)
        return is_added and (is_counted or any(each.field == undeclared for each in now.undeclared))

    def _subtotal(self, cause: report.Cause, field: Field, rows: pa.RecordBatch) -> Iterator[Loss]:
        """Contribute to the comparison of the field's total with the sums that were committed for the whole slice."""
        sums = (each for sink in self._sinks_of(field) for each in sink.sums.items())
        totals = [total for name, total in sums if self._has_transform or name == field.column.name]
        if totals and self._is_uniform:
            total = math.fsum(_numbers([*self._cells(field, rows).values()]))
            yield Loss(*cause, total=total, stored_totals=totals)

    def _decode(self, records: pa.RecordBatch, columns: Sequence[str]) -> Opened:
        return self._envelope(declarations.extended(self._topic, columns)).open(records)

    def _sinks_of(self, field: Field) -> list[StoredSink]:
        """Return the sinks whose committed values can depend on the field."""
        return [s for s in self._sinks if s.columns and (self._has_transform or field.column.name in s.inputs)]

    def _used(self, field: Field, rows: pa.RecordBatch) -> pa.RecordBatch:
        if self._topic.deletes and field.column.name in self._unused:
            return rows.filter(pa.array(~rows.column("_deleted").to_numpy(zero_copy_only=False)))
        return rows

    def _cells(self, field: Field, rows: pa.RecordBatch) -> Cells:
        (values, numbers), positions, cells = field.values(rows), list(positions_of(rows)), Cells()
        for value, number in zip(values.to_pylist(), numbers, strict=True):
            if positions[number] not in self._dead_letters:
                cells.setdefault(positions[number], []).append(value)
        return cells

    def _loss(self, cause: report.Cause, positions: Collection[Position]) -> Iterator[Loss]:
        if positions:
            yield Loss(*cause, len(positions), self._describe(min(positions)))


def _numbers(value: Any) -> Iterator[float]:
    """Yield the finite numbers other than zero in a value, an array or a JSON document."""
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _numbers(each)
    elif not isinstance(value, bool):
        with suppress(TypeError, ValueError, OverflowError):
            if (number := float(value)) and math.isfinite(number):
                yield number


def _shift(stored: list[Any], decoded: list[Any]) -> int | None:
    """Return the power of ten that turns a record's decoded numbers into its committed ones, if there is one.

    Either side can have more: a keyed sink drops superseded rows, and a document has other members.
    """
    old, new = (np.log10(np.unique(np.abs([*_numbers(each)]))) for each in (stored, decoded))
    if not (len(old) and len(new)):
        return None
    candidates = old - new[0] if len(old) > len(new) else old[0] - new
    for shift in sorted({round(each) for each in candidates}, key=abs):
        fewer, more = sorted((old, new + shift), key=len)
        if all(np.abs(more - each).min() < 1e-7 for each in fewer):
            return shift
    return None


def _is_copy(stored: Cells, decoded: Cells) -> bool:
    return all(
        values[0] in decoded.get(at, ()) or _shift(values, decoded.get(at, [])) is not None
        for at, values in stored.items()
    )
