"""Finds and converts the data files whose timestamps delta-rs would corrupt.

Spark stores timestamps as INT96 by default. delta-rs reads those as nanoseconds, which overflow outside the years 1678
to 2261, so 9999-12-31 would become a day in 1816 when an update rewrites its file.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from ratchet.destinations.storage.volume import Volume, concurrently
from ratchet.destinations.storage.writers import ParquetFile

_LIMIT = 2**63 // 1000 - 1000
"""The microseconds around 1970 that fit, less a millisecond for the rounding of statistics."""


def overflowing(files: pa.Table, schema: pa.Schema, volume: Volume) -> set[str]:
    """Return the logged paths of the affected `files`. Those that their statistics rule out are not opened."""
    suspects = set[str]()
    for name in (field.name for field in schema if _has_timestamp(field.type)):
        bounds = [f"min.{name}", f"max.{name}"]
        if pa.types.is_timestamp(schema.field(name).type) and {*bounds} <= {*files.column_names}:
            outside = pc.or_(*(_is_outside(files[bound]) for bound in bounds)).fill_null(True)
            has_values = pc.not_equal(files[f"null_count.{name}"], files["num_records"]).fill_null(True)
            suspects.update(files["path"].filter(pc.and_(outside, has_values)).to_pylist())
        else:
            suspects.update(files["path"].to_pylist())
    paths = sorted(suspects)
    results = concurrently(partial(_overflows, volume), paths, volume)
    return {path for path, overflows in zip(paths, results, strict=True) if overflows}


def convert(volume: Volume, source: str, target: str) -> int:
    """Copy a file's rows in order, with timestamps in microseconds, and return the size of the copy."""
    with volume.open(source) as content, ExitStack() as stack:
        stored = pq.read_schema(content)
        schema = pa.schema(map(_in_microseconds, stored), stored.metadata)
        copy = ParquetFile(volume, target)
        stack.callback(copy.abandon)
        for batch in pq.ParquetFile(content, coerce_int96_timestamp_unit="us").iter_batches(1 << 17):
            copy.write(pa.Table.from_batches([batch]).cast(schema))
        return copy.finish().bytes


def _overflows(volume: Volume, logged_path: str) -> bool:
    with volume.open(unquote(logged_path)) as content:
        file = pq.ParquetFile(content, coerce_int96_timestamp_unit="us")
        if all(column.physical_type != "INT96" for column in file.schema):
            return False
        batches = file.iter_batches(columns=[field.name for field in file.schema_arrow if _has_timestamp(field.type)])
        return any(_is_outside(each).true_count for batch in batches for each in _timestamps(batch.to_struct_array()))


def _is_outside(timestamps: pa.Array) -> pa.BooleanArray:
    return pc.greater(pc.abs(timestamps.cast(pa.int64())), _LIMIT)


def _has_timestamp(kind: pa.DataType) -> bool:
    return pa.types.is_timestamp(kind) or any(_has_timestamp(kind.field(n).type) for n in range(kind.num_fields))


def _timestamps(values: pa.Array) -> Iterator[pa.Array]:
    if isinstance(values, pa.TimestampArray):
        yield values
    elif isinstance(values, pa.StructArray):
        for member in values.flatten():
            yield from _timestamps(member)
    elif isinstance(values, pa.ListArray):
        # A map is a list of structs.
        yield from _timestamps(values.values)


def _in_microseconds(field: pa.Field) -> pa.Field:
    """Replace the type as which Arrow reads INT96, keeping the names and ids that column mapping uses."""
    kind = field.type
    if isinstance(kind, pa.StructType):
        return field.with_type(pa.struct(map(_in_microseconds, kind)))
    if isinstance(kind, pa.MapType):
        return field.with_type(pa.map_(_in_microseconds(kind.key_field), _in_microseconds(kind.item_field)))
    if isinstance(kind, pa.ListType):
        return field.with_type(pa.list_(_in_microseconds(kind.value_field)))
    return field.with_type(pa.timestamp("us", "UTC")) if kind == pa.timestamp("ns") else field
