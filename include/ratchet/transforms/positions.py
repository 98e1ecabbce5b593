"""Selects rows by the position of their records."""

from __future__ import annotations

from collections.abc import Collection, Iterator

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

Position = tuple[int, int]
"""The partition and offset of a record."""


def positions_of(rows: pa.Table) -> Iterator[Position]:
    return zip(rows["_partition"].to_pylist(), rows["_offset"].to_pylist(), strict=True)


def is_at(rows: pa.Table, positions: Collection[Position]) -> npt.NDArray[np.bool_]:
    partitions, offsets = (pc.fill_null(rows[name], -1).to_numpy() for name in ("_partition", "_offset"))
    mask = np.isin(offsets, [offset for _, offset in positions])
    mask[mask] = [at in positions for at in zip(partitions[mask].tolist(), offsets[mask].tolist(), strict=True)]
    return mask
