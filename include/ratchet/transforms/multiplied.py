"""Finds the rows that Python code has multiplied without numbering them. Totals and keyed sinks would hide them.

Spark's workers get this module by value, so it imports nothing else of ratchet.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

ROW = "_ratchet_input"
"""Tells apart the rows that a generator has made of one record, which ratchet numbers only later."""
_POSITION = ["_partition", "_offset"]
_IDENTITY = [*_POSITION, "_n", ROW]
REMEDY = (
    "If a join has matched it twice, remove the duplicate keys from the reference data. If a record should give "
    "several rows, return a different _n for each, such as the index of the exploded element, and set it before "
    "any join."
)


def identities(rows: Any) -> dict[str, Any]:
    """Copy the columns that identify the rows of a pandas or Arrow batch, with -1 for null."""
    names = getattr(rows, "column_names" if hasattr(rows, "num_rows") else "columns", ())
    columns = pa.table({name: rows[name] for name in _IDENTITY if name in names})
    return {name: columns[name].cast(pa.int64()).fill_null(-1).to_numpy().copy() for name in columns.column_names}


def first_multiplied(given: list[dict[str, Any]], returned: list[dict[str, Any]]) -> tuple[int, int] | None:
    """Return the position of a record that is returned more often with one `_n` than it was given."""
    returned = [each for each in returned if each.keys() >= {*_POSITION} and len(each["_offset"])]
    given = [each for each in given if each.keys() >= {*_POSITION}]
    names = [name for name in _IDENTITY if any(name in each for each in returned)]
    if not returned or (np.diff(_column(returned, "_offset")) > 0).all():
        return None
    if all(np.array_equal(_column(given, name), _column(returned, name)) for name in names):
        return None
    rows = pa.table({name: _column([*returned, *given], name) for name in names})
    rows = rows.append_column("returned", pa.array(np.arange(len(rows)) < len(_column(returned, "_offset"))))
    counts = rows.group_by(names).aggregate([("returned", "sum"), ("returned", "count")])
    times, total = pc.field("returned_sum"), pc.field("returned_count")
    # The writer refuses rows without a position.
    excess = counts.filter((times > 1) & (times > total - times) & (pc.field("_offset") >= 0))
    return min(zip(*(excess[name].to_pylist() for name in _POSITION), strict=True), default=None)


def _column(batches: list[dict[str, Any]], name: str) -> Any:
    parts = (each.get(name, np.zeros_like(each["_offset"])) for each in batches)
    return np.concatenate([np.empty(0, np.int64), *parts])
