"""Merging of vectorized columns with the values that had to be decoded individually."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from ratchet.formats.cells import Cell
from ratchet.formats.columnar.arrays import Rows, Vector
from ratchet.formats.columnar.sparse import error_column, take_rows
from ratchet.formats.port import Decoded, NoRow

Row = list[Cell]


@dataclass(frozen=True)
class ValueRows:
    """The rows decoded from one value, and the number of truncated timestamps in them."""

    rows: list[Row]
    cut: int


def merge_with_fallback(
    count: int,
    schema: pa.Schema,
    vectors: Sequence[Vector],
    parents: Rows,
    doubtful: set[int],
    read: Callable[[int], ValueRows],
) -> Decoded:
    """Build the result for `count` values, using `read(index)` for those in `doubtful` and `vectors` for the rest.

    `parents` holds the value index of each vector row. `read` raises NoRow for an invalid value.
    """
    if not doubtful:
        rows = pa.RecordBatch.from_arrays([v.array for v in vectors], schema=schema)
        cut = sum(len(v.cut) for v in vectors)
        return Decoded(rows, pa.array(parents.astype(np.int32)), pa.nulls(count, pa.string()), cut=cut)
    errors: dict[int, str] = {}
    cells: list[Row] = []
    fallback_parents: list[int] = []
    cut = 0
    for number in sorted(doubtful):
        try:
            result = read(number)
        except NoRow as reason:
            errors[number] = str(reason)
            continue
        cells += result.rows
        fallback_parents += [number] * len(result.rows)
        cut += result.cut
    kept = ~np.isin(parents, list(doubtful))
    cut += sum(int(kept[v.cut].sum()) for v in vectors)
    arrays, order = [v.array for v in vectors], np.flatnonzero(kept)
    if cells:
        slow = [pa.array([row[i] for row in cells], t.type) for i, t in enumerate(schema)]
        arrays = [pa.concat_arrays(both) for both in zip(arrays, slow, strict=True)]
        order = np.concatenate([order, len(parents) + np.arange(len(cells))])
        parents = np.concatenate([parents, np.array(fallback_parents, np.int64)])
        order = order[np.argsort(parents[order], kind="stable")]
    rows = pa.RecordBatch.from_arrays([take_rows(array, order) for array in arrays], schema=schema)
    return Decoded(rows, pa.array(parents[order], pa.int32()), error_column(errors, count), cut=cut)


def fallback_indexes(vectors: Sequence[Vector], nullable: Sequence[bool], parents: Rows) -> set[int]:
    """Return the indexes of values with a declined row, or with a null in a NOT NULL column."""
    declined = [v.declined for v in vectors]
    declined += [
        np.flatnonzero(v.array.is_null().to_numpy(zero_copy_only=False))
        for can_be_null, v in zip(nullable, vectors, strict=True)
        if not can_be_null and v.array.null_count
    ]
    return {number for rows in declined for number in parents[rows].tolist()}
