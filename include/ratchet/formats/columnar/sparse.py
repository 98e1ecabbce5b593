"""Array operations for batches in which few records are bad."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise

import numpy as np
import pyarrow as pa

from ratchet.formats.columnar.arrays import Rows

_MIN_RUN = 200
"""The mean length from which copying runs of rows is faster than copying each row."""


def take_rows(array: pa.Array, indexes: Rows) -> pa.Array:
    """Like `array.take`, but faster if most indexes are consecutive."""
    starts = np.flatnonzero(np.diff(indexes) != 1) + 1
    if (len(starts) + 1) * _MIN_RUN > len(indexes):
        return array.take(pa.array(indexes))
    runs = pairwise([0, *starts.tolist(), len(indexes)])
    return pa.concat_arrays([array.slice(int(indexes[start]), end - start) for start, end in runs])


def error_column(errors: Mapping[int, str], count: int) -> pa.StringArray:
    """Return `count` strings, which are null except at the indexes of `errors`."""
    indexes = np.full(count, -1)
    indexes[list(errors)] = np.arange(len(errors))
    return pa.array(list(errors.values()), pa.string()).take(pa.array(indexes, mask=indexes < 0))
