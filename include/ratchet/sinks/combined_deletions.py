"""The positions of the deletions that a writer has combined with rows of their keys, and of those rows.

An Upsert's delta has only one of these versions, and an erasure may be unable to run the transform that made them.
The vote therefore lists them if the pipeline has a transform and keeps its records.
"""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import itemgetter

import numpy as np
import pyarrow as pa  # pyright: ignore[reportMissingTypeStubs]

from ratchet.sinks.combine import sort_groups


def encode(rows: pa.Table, keys: Sequence[str]) -> list[str]:
    """Encode the versions of the keys that have both a deletion and a row, as one string or none."""
    if not rows["_deleted"].to_numpy().any():
        return []
    at, is_boundary = sort_groups(rows, keys, [])
    numbers = np.append(0, np.cumsum(is_boundary))
    columns = np.array([numbers, *(rows[name].take(at) for name in ("_partition", "_offset", "_deleted"))], "<i8")
    mixed = columns[:, np.isin(numbers, np.intersect1d(numbers[columns[3] == 1], numbers[columns[3] == 0]))]
    return [b64encode(zlib.compress(np.diff(mixed, prepend=0).tobytes(), 1)).decode()] if mixed.size else []


def decode(parts: Sequence[str]) -> Iterator[list[list[int]]]:
    """Yield the versions of each key, as the key's number, the partition, the offset and 1 for a deletion."""
    for encoded in parts:
        columns = np.frombuffer(zlib.decompress(b64decode(encoded)), "<i8").reshape(4, -1).cumsum(axis=1)
        yield from (list(versions) for _, versions in groupby(columns.T.tolist(), key=itemgetter(0)))
