"""Keeps decimals out of a Delta table's file statistics.

delta-rs rounds a decimal's bounds to a double or a 64-bit integer. Readers and merges that trust those bounds skip
files that contain matching rows.
"""

from __future__ import annotations

import re

import pyarrow as pa
from deltalake import DeltaTable

STATS_COLUMNS = "delta.dataSkippingStatsColumns"
_INDEXED_COLUMNS, _INDEXED_BY_DEFAULT = "delta.dataSkippingNumIndexedCols", 32
_ENTRY = re.compile(r"(?:`[^`]*`|[^,`])+")


def corrected_stats_columns(table: DeltaTable, incoming: pa.Schema) -> str | None:
    """Return the value that STATS_COLUMNS needs before `incoming` is written, or None if it needs no change.

    The selection only ever shrinks, so existing files have statistics for all of their selected columns.
    """
    metadata = table.metadata()
    fields = [*pa.schema(table.schema().to_arrow()), *incoming]
    types = {field.name: field.type for field in fields if field.name not in metadata.partition_columns}
    decimals = {name.casefold() for name, kind in types.items() if _has_decimal(kind)}
    if STATS_COLUMNS in metadata.configuration:
        entries: list[str] = _ENTRY.findall(metadata.configuration[STATS_COLUMNS])
        safe = [entry for entry in entries if entry.partition(".")[0].strip("` ").casefold() not in decimals]
        return None if safe == entries else ",".join(safe)
    limit = int(metadata.configuration.get(_INDEXED_COLUMNS, _INDEXED_BY_DEFAULT))
    indexed = list(types)[: limit if limit >= 0 else None]
    if not any(name.casefold() in decimals for name in indexed):
        return None
    return ",".join(f"`{name.replace('`', '``')}`" for name in indexed if _has_usable_bounds(types[name]))


def _has_decimal(kind: pa.DataType) -> bool:
    # The elements of arrays and maps have no bounds.
    if isinstance(kind, pa.StructType):
        return any(_has_decimal(field.type) for field in kind)
    return pa.types.is_decimal(kind)


def _has_usable_bounds(kind: pa.DataType) -> bool:
    return pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_temporal(kind) or kind == pa.string()
