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
import pyarrow.compute as pc

_COLUMNS = "_partition", "_offset", "_deleted"


def encode(rows: pa.Table, keys: Sequence[str]) -> list[str]:
    """Encode the versions of the keys that have both a deletion and a row, as one string or none."""
    if not pc.any(rows["_deleted"]).as_py():
        return []
    wanted = [*((name, "list") for name in _COLUMNS), ("_deleted", "count_distinct")]
    groups = rows.group_by(keys, use_threads=False).aggregate(wanted)
    groups = groups.filter(pc.equal(groups["_deleted_count_distinct"], 2))
    if not len(groups):
        return []
    lists = [groups[f"{name}_list"].combine_chunks() for name in _COLUMNS]
    columns = np.array([lists[0].value_parent_indices(), *(each.flatten() for each in lists)], np.int64)
    return [b64encode(zlib.compress(np.diff(columns, prepend=0).astype("<i8").tobytes(), 1)).decode()]


def decode(parts: Sequence[str]) -> Iterator[list[list[int]]]:
    """Yield the versions of each key, as the key's number, the partition, the offset and 1 for a deletion."""
    for encoded in parts:
        columns = np.frombuffer(zlib.decompress(b64decode(encoded)), "<i8").reshape(4, -1).cumsum(axis=1)
        yield from (list(versions) for _, versions in groupby(columns.T.tolist(), key=itemgetter(0)))
