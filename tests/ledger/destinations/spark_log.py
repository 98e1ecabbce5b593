"""Compacts a Delta table without Spark, but with the paths, statistics and INT96 timestamps of Spark's OPTIMIZE."""

from __future__ import annotations

import io
import json
import time
from collections import defaultdict
from urllib.parse import unquote
from uuid import uuid4

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from deltalake import DeltaTable
from obstore.store import LocalStore, S3Store


def directory_of(partition: dict[str, str | None]) -> str:
    """Hive escapes a few ASCII characters, and nothing else."""
    return "".join(
        f"{name}=" + ("__HIVE_DEFAULT_PARTITION__" if value is None else _escaped(value, "\"#%'*/:=?\\{[]^")) + "/"
        for name, value in partition.items()
    )


def as_logged(path: str) -> str:
    """Java's URIs keep non-ASCII letters."""
    return _escaped(path, " %<>`|}")


def compact_like_spark(location: str, options: dict[str, str] | None = None) -> int:
    """Rewrite each partition as one file, and return the number of files written."""
    table, now = DeltaTable(location, storage_options=options), time.time_ns() // 1_000_000
    storage, files = _storage(location, options), pa.table(table.get_add_actions())
    by_partition, actions = defaultdict(list), [{"commitInfo": {"timestamp": now, "operation": "OPTIMIZE"}}]
    for file in files.select([name for name in ("path", "partition") if name in files.column_names]).to_pylist():
        values = tuple((name, _text(value)) for name, value in (file.get("partition") or {}).items())
        by_partition[values].append(file["path"])
    for values, paths in by_partition.items():
        partition, content = dict(values), io.BytesIO()
        schema = pa.schema([field for field in pa.schema(table.schema().to_arrow()) if field.name not in partition])
        sources = [pa.BufferReader(bytes(storage.get(unquote(path)).bytes())) for path in paths]
        rows = pa.concat_tables(
            pq.read_table(source, schema=schema, coerce_int96_timestamp_unit="us") for source in sources
        )
        pq.write_table(rows, content, use_deprecated_int96_timestamps=True, store_schema=False)
        path = f"{directory_of(partition)}part-00000-{uuid4()}.c000.snappy.parquet"
        storage.put(path, content.getvalue())
        common = {"partitionValues": partition, "dataChange": False}
        actions += [{"remove": {"path": old, "deletionTimestamp": now, **common}} for old in paths]
        add = {"path": as_logged(path), "size": content.tell(), "modificationTime": now, "stats": _statistics(rows)}
        actions.append({"add": add | common})
    commit = "\n".join(json.dumps(action, ensure_ascii=False) for action in actions)
    storage.put(f"_delta_log/{table.version() + 1:020}.json", commit.encode(), mode="create")
    return len(by_partition)


def _storage(location: str, options: dict[str, str] | None) -> LocalStore | S3Store:
    if not options:
        return LocalStore(location)
    # The upgrade test runs this file under a release without this module.
    from ratchet.destinations.storage.store import ObjectStore

    return ObjectStore.at(location, json.dumps(options)).connected()


def _statistics(rows: pa.Table) -> str:
    """Spark logs no bounds for booleans. Those of floats and decimals are left out here too."""
    bounds = {
        field.name: pc.min_max(rows[field.name]).as_py()
        for field in rows.schema
        if pa.types.is_integer(field.type) or pa.types.is_temporal(field.type) or field.type == pa.string()
    }
    nulls = {field.name: rows[field.name].null_count for field in rows.schema if not pa.types.is_nested(field.type)}
    sides = {f"{side}Values": {name: both[side] for name, both in bounds.items()} for side in ("min", "max")}
    return json.dumps({"numRecords": len(rows), "nullCount": nulls, **sides}, default=lambda value: value.isoformat())


def _escaped(text: str, characters: str) -> str:
    return "".join(f"%{ord(c):02X}" if c in characters or c < " " or c == "\x7f" else c for c in text)


def _text(value: object) -> str | None:
    return None if value is None else str(value).lower() if isinstance(value, bool) else str(value)
