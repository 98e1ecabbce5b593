"""Access to record headers: list<struct<key string, value binary>>, or null for a record without any."""

from __future__ import annotations

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc


def last(headers: pa.ListArray, name: str) -> pa.BinaryArray:
    """Return the value of each record's last header with this name, or null if it is missing or null."""
    each = pc.list_flatten(headers)
    at = np.flatnonzero(pc.equal(each.field("key"), name).to_numpy(zero_copy_only=False))
    if not len(at):
        return pa.nulls(len(headers), pa.binary())
    of = pc.list_parent_indices(headers).to_numpy()
    places = np.full(len(headers), -1, np.int64)
    np.maximum.at(places, of[at], at)
    return each.field("value").take(pa.array(places, mask=places < 0))
