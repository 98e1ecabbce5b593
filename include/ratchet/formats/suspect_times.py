"""Finds timestamps that decode without an error, but probably in the wrong unit or time zone."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, get_args

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.formats.cloudevents import CloudEvents
from ratchet.formats.columnar.arrays import Rows
from ratchet.formats.drift import ignored_by
from ratchet.formats.fields import Field, fields_of
from ratchet.formats.projection import project
from ratchet.formats.raw import Text
from ratchet.spec.columns import Column
from ratchet.spec.format_options import FormatOptions
from ratchet.spec.owners import owner_of
from ratchet.spec.source import Topic
from ratchet.spec.stored_formats import Declared
from ratchet.spec.types import LocalZone, Timestamp, Unit
from ratchet.values.drift import SuspectTime
from ratchet.values.local_times import offsets_at
from ratchet.values.time_spans import DAY

RowsOf = Callable[[Topic, pa.RecordBatch], pa.RecordBatch]
"""Decodes records with a declaration."""

_UNITS: tuple[Unit, ...] = get_args(Unit)
_YEAR = 365 * DAY
_SAMPLE_SIZE = 8
_ROW_ID = ("_partition", "_offset", "_n")


class TimeChecks:
    """Examines the batches of one task. `date_zones` maps the columns that decide dates to those dates' zones."""

    def __init__(self, topic: Topic, date_zones: Mapping[str, str], rows_of: RowsOf):
        self._topic, self._rows_of = topic, rows_of
        self._epochs = _epoch_fields(topic)
        self._unchecked = {
            column: date_zones[column.name]
            for column in topic.columns
            if date_zones.get(column.name, "UTC") != "UTC" and may_be_local(topic, column)
        }

    def suspects(self, records: pa.RecordBatch, rows: pa.RecordBatch, parents: Rows) -> tuple[SuspectTime, ...]:
        """Check a decoded batch. `parents` has each row's record index."""
        if not rows.num_rows:
            return ()
        units = (SuspectTime(field.name, unit=unit) for field in self._epochs for unit in _coarser_units(field, rows))
        return (*units, *self._local_times(records, rows, parents))

    def _local_times(self, records: pa.RecordBatch, rows: pa.RecordBatch, parents: Rows) -> Iterator[SuspectTime]:
        """Sample each column once, in the first batch in which it has values."""
        for column in [each for each in self._unchecked if rows.column(each.name).null_count < rows.num_rows]:
            present = np.flatnonzero(rows.column(column.name).is_valid().to_numpy(zero_copy_only=False))
            chosen = present[np.linspace(0, len(present) - 1, _SAMPLE_SIZE).astype(np.int64)]
            sample, zone = records.take(np.unique(parents[chosen])), self._unchecked.pop(column)
            expected = rows.select([*_ROW_ID, column.name]).take(chosen)
            if local_columns(self._topic, [column], zone, sample, expected, self._rows_of):
                yield SuspectTime(column.name, timezone=zone)


def may_be_local(topic: Topic, column: Column) -> bool:
    """Return whether a column has timestamps, and is a plain key or in a format that leaves `timezone` unset."""
    owner = owner_of(topic, column)
    is_unset = isinstance(owner, str) or (isinstance(owner, FormatOptions) and not owner.names_timezone)
    return is_unset and "timestamp" in str(column.type)


def local_columns(
    topic: Topic, columns: Sequence[Column], zone: str, records: pa.RecordBatch, rows: pa.RecordBatch, rows_of: RowsOf
) -> list[str]:
    """Decode the records of `rows` again with `timezone=zone`, and return the columns whose values that changes."""
    reduced = project(topic, columns)
    changes = {"value": _in_zone(reduced.value, zone), "key": _in_zone(reduced.key, zone), "ignored_fields": ("*",)}
    local = rows_of(reduced.model_copy(update=changes), records)

    def by_row(batch: pa.RecordBatch, name: str) -> dict[Any, Any]:
        ids = zip(*(batch.column(each).to_pylist() for each in _ROW_ID), strict=True)
        return dict(zip(ids, batch.column(name), strict=True))

    def differs(name: str) -> bool:
        before, after = by_row(rows, name), by_row(local, name)
        return any(not before[row].equals(after[row]) for row in before.keys() & after.keys())

    return [column.name for column in columns if differs(column.name)]


def _in_zone(declared: Declared, zone: str) -> Declared:
    if isinstance(declared, str):
        return Text(declared, timezone=zone)
    if isinstance(declared, CloudEvents):
        return declared.model_copy(update={"data": _in_zone(declared.data, zone)})
    return declared.model_copy(update={"timezone": zone}) if isinstance(declared, FormatOptions) else declared


def _epoch_fields(topic: Topic) -> list[Field]:
    if not any("timestamp(" in str(column.type) for column in topic.columns):
        return []
    is_ignored = ignored_by(topic)
    return [
        field
        for field in fields_of(topic).values()
        if isinstance(field.type, Timestamp) and field.type.unit in _UNITS[1:]
        if not is_ignored(".".join((str(field.column.source), *field.members)))
    ]


def _coarser_units(field: Field, rows: pa.RecordBatch) -> Iterator[Unit]:
    """Yield the units that would move a value from early 1970 to within a year of its Kafka timestamp."""
    array = rows.column(field.column.name)
    if pa.types.is_timestamp(array.type):
        earliest = pc.min(array).value
        if earliest is None or earliest > _YEAR:
            return
    values, numbers = field.values(rows)
    micros = values.view(pa.int64()).to_numpy()
    published = rows.column("_timestamp").view(pa.int64()).fill_null(0).to_numpy()[numbers]
    if isinstance(field.declared, FormatOptions) and field.declared.kind in ("debezium", "kafka_connect"):
        micros = micros + offsets_at(0, LocalZone(field.declared.timezone))[0]
    # A value at midnight is more likely a real date, such as a birthday.
    is_early = (micros > 0) & (micros < _YEAR) & (micros % DAY != 0) & (published > 10 * _YEAR)
    assert isinstance(field.type, Timestamp) and field.type.unit is not None, "only such fields are checked"
    for steps, unit in enumerate(reversed(_UNITS[: _UNITS.index(field.type.unit)]), 1):
        if (is_early & (np.abs(micros * 1000.0**steps - published) < _YEAR)).any():
            yield unit
