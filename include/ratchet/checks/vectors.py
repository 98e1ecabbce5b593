"""Vector operations that rules share."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc


def true_indexes(mask: pa.Array | pa.ChunkedArray) -> list[int]:
    """Return the indexes at which the mask is true; null counts as false."""
    return pc.indices_nonzero(mask).to_pylist() if len(mask) else []


def byte_lengths(values: pa.ChunkedArray) -> npt.NDArray[np.int64]:
    """Return the length of each string or binary value, and 0 for null."""
    return pc.fill_null(pc.binary_length(values), 0).to_numpy().astype(np.int64)


def list_sums(lists: pa.ChunkedArray, numbers: npt.ArrayLike) -> npt.NDArray[np.int64]:
    """Return the sum for each list, given one number for each element of the flattened lists."""
    ends = np.cumsum(pc.fill_null(pc.list_value_length(lists), 0).to_numpy())
    return np.diff(np.concatenate([[0], np.cumsum(numbers, dtype=np.int64)])[ends], prepend=0)
