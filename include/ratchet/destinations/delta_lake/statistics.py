"""Excludes columns from a Delta table's data skipping if their bounds would make filters miss rows.

delta-rs rounds a decimal's bounds to a double or a 64-bit integer, and ignores NaN in those of a float. Its Arrow
reader skips every file that lacks the bounds of a selected column, and there are none for an infinite float or for a
boolean that Spark has written.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator

import pyarrow as pa
import pyarrow.compute as pc
from deltalake import ColumnProperties, DeltaTable, WriterProperties

from ratchet.destinations.delta_lake.files import all_files

STATS_COLUMNS = "delta.dataSkippingStatsColumns"
_INDEXED_COLUMNS, _INDEXED_BY_DEFAULT = "delta.dataSkippingNumIndexedCols", 32
_ENTRY = re.compile(r"(?:`[^`]*`|[^,`])+")


def corrected_stats_columns(
    table: DeltaTable, incoming: pa.Schema, new_statistics: Iterable[str] = (), *, merged: bool
) -> str | None:
    """Return the value that STATS_COLUMNS needs, or None if it needs no change. The selection only ever shrinks.

    `incoming` has the columns that are about to be written, and `new_statistics` describes files about to be added.
    `merged` states that files are written with `merge_properties`.
    """
    metadata, schema = table.metadata(), pa.schema(table.schema().to_arrow())
    types = {field.name: field.type for field in (*schema, *incoming) if field.name not in metadata.partition_columns}
    bounded = {name for name, kind in types.items() if _has_usable_bounds(kind)}
    files = all_files(table)
    lacking = {*_lacking_in_table(files, bounded), *_lacking_in_new_files(new_statistics, bounded)}
    if files.num_rows:
        lacking |= bounded - {*schema.names}
    if merged:
        lacking.update(name for name in bounded if types[name] == pa.string())
    unsafe = {name.casefold() for name in lacking}
    unsafe.update(path.casefold() for name, kind in types.items() for path in _unreliable_fields(name, kind))
    if STATS_COLUMNS in metadata.configuration:
        entries: list[str] = _ENTRY.findall(metadata.configuration[STATS_COLUMNS])
        safe = [entry for entry in entries if entry.strip().replace("`", "").casefold() not in unsafe]
        return None if safe == entries else ",".join(safe)
    limit = int(metadata.configuration.get(_INDEXED_COLUMNS, _INDEXED_BY_DEFAULT))
    indexed = list(types)[: limit if limit >= 0 else None]
    if not any(name.casefold() in unsafe for name in indexed):
        return None
    return ",".join(f"`{name.replace('`', '``')}`" for name in indexed if name in bounded - lacking)


def merge_properties(table: DeltaTable, incoming: pa.Schema) -> WriterProperties:
    """Return the Parquet settings for a merge, which omit the statistics of strings and binary values.

    A merge marks these columns as Arrow's view types, and Arrow fails when it compares a filter with their bounds.
    """
    fields = [*pa.schema(table.schema().to_arrow()), *incoming]
    names = [field.name for field in fields if field.type in (pa.string(), pa.binary())]
    columns = dict.fromkeys(names, ColumnProperties(statistics_enabled="NONE"))
    return WriterProperties(compression="SNAPPY", column_properties=columns)


def _lacking_in_table(files: pa.Table, columns: set[str]) -> Iterator[str]:
    """Yield the columns for which a file with statistics has no bounds, unless it is known to have only nulls."""
    rows, available = files["num_records"], set(files.column_names)
    for name in columns:
        if {f"min.{name}", f"max.{name}", f"null_count.{name}"} <= available:
            has_values = pc.less(files[f"null_count.{name}"].fill_null(0), rows)
            lacks_bound = pc.or_(files[f"min.{name}"].is_null(), files[f"max.{name}"].is_null())
            if pc.any(pc.and_(has_values, lacks_bound)).as_py():
                yield name


def _lacking_in_new_files(statistics: Iterable[str], columns: set[str]) -> Iterator[str]:
    for file in map(json.loads, statistics):
        for name in columns - file["minValues"].keys():
            if file["nullCount"].get(name) != file["numRecords"]:
                yield name


def _unreliable_fields(path: str, kind: pa.DataType) -> list[str]:
    """Return the dotted paths of the decimals, floats and booleans in a column, and of the structs around them."""
    # The elements of arrays and maps have no bounds.
    if isinstance(kind, pa.StructType):
        inner = [each for field in kind for each in _unreliable_fields(f"{path}.{field.name}", field.type)]
        return [path, *inner] if inner else []
    return [path] if pa.types.is_decimal(kind) or pa.types.is_floating(kind) or pa.types.is_boolean(kind) else []


def _has_usable_bounds(kind: pa.DataType) -> bool:
    return pa.types.is_integer(kind) or pa.types.is_temporal(kind) or kind == pa.string()
