"""Transforms a few records again, in other company and at another time, and refuses a transform whose rows change.

This is the only check of code that no plan shows: Arrow transforms, UDFs, and Python that runs on the driver.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.errors import BatchDependent, TransformError
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.transforms.positions import Position, is_at, positions_of
from ratchet.transforms.shifted_clock import SHIFTS, shifted_transform

Function = Callable[..., Any]
Tables = Mapping[str, pa.Table]
_SAMPLE, _SINGLES = 16, 3
_POSITION = ["_partition", "_offset"]
_TOLERANCE = 1e-5
"""Numeric libraries round differently by batch size, some in single precision."""


@dataclass(frozen=True)
class Coverage:
    """The kind of batch that has been probed. Filling nulls from their neighbours shows only in a batch with nulls."""

    size: int = 0
    null_columns: frozenset[str] = frozenset()

    @classmethod
    def of(cls, records: pa.Table) -> Coverage:
        return cls.sized(records.num_rows, null_columns_of(records))

    @classmethod
    def sized(cls, size: int, null_columns: Collection[str]) -> Coverage:
        return cls(min(size, _SAMPLE), frozenset(null_columns if size > 1 else ()))

    def __or__(self, other: Coverage) -> Coverage:
        return Coverage(max(self.size, other.size), self.null_columns | other.null_columns)


def null_columns_of(records: pa.Table | pa.RecordBatch) -> set[str]:
    columns = zip(records.column_names, records.columns, strict=True)
    return {name for name, values in columns if values.null_count and not name.startswith("_")}


class _Difference(NamedTuple):
    sink: str
    position: Position
    what: str


@dataclass(frozen=True)
class BatchProbe:
    """`apply` calls a function on records, and returns each sink's columns with their positions.

    `in_batch` computes those of the real batch again. Both raise TransformError if the transform fails.
    """

    spec: Pipeline
    function: Function
    apply: Callable[[Function, pa.Table], Tables]
    in_batch: Callable[[], Tables]

    def check(self, records: pa.Table, outputs: Tables, null_columns: Collection[str], shifts_clock: bool) -> None:
        """Raise BatchDependent unless a sample, and a few single records, give the same rows as in `outputs`.

        The sample may well share the batch's minimum or maximum, which a single record rarely does.
        """
        first, singles = _samples(records, outputs, null_columns)
        sample = records.filter(is_at(records, first))
        # A transform may reject a batch with duplicates, and then nothing is committed.
        self._compare(outputs, first, _between_copies(sample, records.num_rows), sample)
        for position in singles if records.num_rows > 1 else ():
            self._compare(outputs, {position}, records.filter(is_at(records, {position})))
        for shift in SHIFTS if shifts_clock else ():
            self._compare_shifted(outputs, first, sample, shift)

    def _compare(self, outputs: Tables, positions: set[Position], *batches: pa.Table) -> None:
        """Compare the outputs with those for the first of the batches on which the function succeeds."""
        for batch in batches:
            with suppress(TransformError):
                probed = self.apply(self.function, batch)
                break
        else:
            return
        if not _difference(outputs, probed, positions):
            return
        # A lookup may have changed meanwhile.
        outputs = self.in_batch()
        if difference := _difference(outputs, self.apply(self.function, batch), positions):
            raise self._refusal(difference, bool(_difference(outputs, self.in_batch(), positions)))

    def _compare_shifted(self, outputs: Tables, positions: set[Position], sample: pa.Table, shift: timedelta) -> None:
        def rows_at(shift: timedelta) -> Tables:
            with shifted_transform(self.spec, shift) as function:
                return self.apply(function, sample)

        try:
            is_same = not _difference(outputs, rows_at(shift), positions)
            # The new import may differ from the loaded one for another reason, such as a lookup that has changed.
            difference = None if is_same else _difference(rows_at(timedelta(0)), rows_at(shift), positions)
        except TransformError:
            # An error proves nothing, because logins need the real time.
            return
        if difference:
            raise self._refusal(difference, is_unrepeatable=True)

    def _refusal(self, difference: _Difference, is_unrepeatable: bool) -> BatchDependent:
        partition, offset = difference.position
        cause = (
            "when it runs again. Use _txn_time instead of the clock, and a hash of the record instead of random values."
            if is_unrepeatable
            else "beside other records, so its result depends on the batch. Compute each row from its own record; use "
            "a First sink to remove duplicates, an Upsert for the latest row, and an Accumulate for totals."
        )
        return BatchDependent(
            f"{self.spec.name}: sink {difference.sink!r}: {self.spec.transform} gives the record at partition "
            f"{partition}, offset {offset} {difference.what} {cause}"
        )


def _samples(records: pa.Table, outputs: Tables, null_columns: Collection[str]) -> tuple[set[Position], set[Position]]:
    """Choose a sample that prefers records without a row or with nulls, and records to transform alone."""
    count, offsets = records.num_rows, records["_offset"].to_numpy()
    indexes: list[int] = []
    for name, rows in outputs.items():
        if name != DEAD_LETTERS and rows.num_rows != count:
            kept = pc.fill_null(rows["_offset"], -1).to_numpy()
            indexes += np.flatnonzero(~np.isin(offsets, kept))[-2:].tolist()
    dropped = indexes[:1]
    for name in sorted(null_columns):
        indexes += np.flatnonzero(records[name].is_null().to_numpy())[-1:].tolist()
    size = max(1, min(count // 2, len(indexes) + _SAMPLE))
    spread = np.linspace(count - 1, 0, 2 * size).round().astype(int).tolist()
    indexes = [*dict.fromkeys([*indexes, *spread[::2], *spread[1::2]])]
    chosen = [*positions_of(records.select(_POSITION).take(indexes))]
    return {*chosen[:size]}, {*chosen[: len(dropped)], *chosen[size : size + _SINGLES]}


def _between_copies(sample: pa.Table, batch_size: int) -> pa.Table:
    """Put copies at lower and higher offsets around the sample, and make the size differ from the batch's."""
    offsets, index = sample["_offset"].to_numpy(), sample.schema.get_field_index("_offset")
    span, steps = int(np.ptp(offsets)) + 1, (-1, 0, 1, 2) if 3 * sample.num_rows == batch_size else (-1, 0, 1)
    copies = (sample.set_column(index, sample.field(index), pa.array(offsets + step * span)) for step in steps)
    return pa.concat_tables(copies).combine_chunks()


def _difference(first: Tables, second: Tables, positions: Collection[Position]) -> _Difference | None:
    for name in sorted({*first, *second}):
        old, new = (_comparable(name, each[name], positions) if name in each else None for each in (first, second))
        if old is not None and new is not None and old.equals(new):
            continue
        one, other = _by_record(old), _by_record(new)
        for position in sorted({*one, *other}):
            if len(one[position]) != len(other[position]):
                return _Difference(name, position, "another number of rows")
            for a, b in zip(one[position], other[position], strict=True):
                if column := next((each for each in a if not _is_same(a[each], b[each])), None):
                    return _Difference(name, position, f"another value of {column!r}")
    return None


def _comparable(name: str, rows: pa.Table, positions: Collection[Position]) -> pa.Table:
    """Neither the numbers of a record's rows nor a dead letter's reason are data."""
    rows = rows.select(_POSITION if name == DEAD_LETTERS else [each for each in rows.column_names if each != "_n"])
    return rows.filter(is_at(rows, positions))


def _by_record(rows: pa.Table | None) -> defaultdict[Position, list[dict[str, Any]]]:
    result: defaultdict[Position, list[dict[str, Any]]] = defaultdict(list)
    for row in sorted(rows.to_pylist() if rows else (), key=lambda each: repr(_rounded(each))):
        result[row["_partition"], row["_offset"]].append(row)
    return result


def _rounded(row: Mapping[str, Any]) -> list[Any]:
    return [f"{value:.4g}" if isinstance(value, float) else value for value in row.values()]


def _is_same(a: Any, b: Any) -> bool:
    if isinstance(a, float) and isinstance(b, float):
        return math.isclose(a, b, rel_tol=_TOLERANCE, abs_tol=1e-9) or (math.isnan(a) and math.isnan(b))
    if isinstance(a, dict) and isinstance(b, dict):
        return _is_same([*a.items()], [*b.items()])
    if isinstance(a, list | tuple) and isinstance(b, list | tuple):
        return len(a) == len(b) and all(map(_is_same, a, b))
    return a == b
