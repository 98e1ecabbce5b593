"""Refuses a join that repeats a record in an Arrow transform. Keyed sinks merge rows, after which nothing shows it.

Rows that share a position may also come from `explode`, so their records are transformed again while the joins of
pandas and Arrow are watched. Neither has a hook for that.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, wraps
from importlib import import_module
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet import patches
from ratchet.spec import code
from ratchet.spec.pipeline import Pipeline
from ratchet.transforms.positions import Position, is_at, positions_of
from ratchet.transforms.result import repeated_record

_POSITION = ["_partition", "_offset", "_n"]
_ROW = "_ratchet_row"
_REPEATS: ContextVar[list[Position] | None] = ContextVar("repeats", default=None)
_UNWATCHED = "(?:duckdb|polars)"


def check_joins(
    spec: Pipeline, function: Callable[[pa.Table], object], records: pa.Table, sink: str, rows: pa.Table
) -> None:
    """Raise TransformError if a join has given several of a sink's rows the same position."""
    if (np.diff(rows["_offset"].to_numpy()) > 0).all() or all(rows[n].equals(records[n]) for n in _POSITION):
        return
    counts = rows.select(_POSITION).drop_null().group_by(_POSITION).aggregate([([], "count_all")])
    if not (shared := {*positions_of(counts.filter(pc.field("count_all") > 1))}):
        return
    if code.mentions(str(spec.transform).partition(":")[0], _UNWATCHED):
        raise repeated_record(sink, *min(shared))
    _watch_arrow()
    if "pandas" in sys.modules:
        _watch_pandas()
    token = _REPEATS.set(repeats := list[Position]())
    try:
        with suppress(Exception):
            function(records.filter(is_at(records, shared)))
    finally:
        _REPEATS.reset(token)
    if repeats:
        raise repeated_record(sink, *min(repeats))


def _note(repeats: list[Position], side: Any, matches: Any) -> None:
    """`matches` has the index of each joined row in `side`, or -1."""
    (indexes,) = np.nonzero(np.bincount(matches[matches >= 0]) > 1)
    repeats += zip(*(np.asarray(side[name])[indexes].tolist() for name in _POSITION[:2]), strict=True)


def _records_side(*columns: Any) -> int | None:
    """Return the number of the side that has the records, if the other is reference data."""
    sides = [number for number, names in enumerate(columns) if "_partition" in names and "_offset" in names]
    return sides[0] if len(sides) == 1 else None


@cache
def _watch_pandas() -> None:
    operation = patches.original(import_module("pandas.core.reshape.merge"), "_MergeOperation")
    method = patches.original(operation, "_get_join_info")

    @wraps(method)
    def join_info(self: Any) -> Any:
        result, repeats, sides = method(self), _REPEATS.get(), (self.left, self.right)
        if repeats is not None and (side := _records_side(self.left.columns, self.right.columns)) is not None:
            # An unnamed index aligns the records with values that came from them, as in `explode`.
            is_alignment = self.left_index and self.right_index and not any(sides[side].index.names)
            if (matches := result[1 + side]) is not None and not is_alignment:
                _note(repeats, sides[side], matches)
        return result

    patches.replace(operation, "_get_join_info", join_info)


@cache
def _watch_arrow() -> None:
    acero = import_module("pyarrow.acero")
    method = patches.original(acero, "_perform_join")

    @wraps(method)
    def join(kind: str, left: Any, left_keys: Any, right: Any, *args: Any, **options: Any) -> Any:
        repeats, sides = _REPEATS.get(), [left, right]
        if repeats is not None and (side := _records_side(left.schema.names, right.schema.names)) is not None:
            records = sides[side]
            sides[side] = records.append_column(_ROW, pa.array(np.arange(records.num_rows)))
            joined = method(kind, sides[0], left_keys, sides[1], *args, **options)
            if _ROW in joined.column_names:
                _note(repeats, records, joined[_ROW].drop_null().to_numpy())
        return method(kind, left, left_keys, right, *args, **options)

    patches.replace(acero, "_perform_join", join)
