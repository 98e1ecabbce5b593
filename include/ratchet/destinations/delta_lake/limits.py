"""The row checks of a Delta Lake table, from the spec or from the table's metadata."""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa

from ratchet.checks.not_null import NotNull
from ratchet.checks.rule import Rule
from ratchet.destinations.delta_lake.config import DeltaLakeConfig
from ratchet.destinations.delta_lake.constraints import constraint_rules
from ratchet.destinations.delta_lake.storage import Storage
from ratchet.destinations.output_values import OutputValues
from ratchet.destinations.partition_paths import NAME_BYTES, PATH_BYTES, NoTrailingDot, PartitionPath
from ratchet.destinations.port import Owner
from ratchet.destinations.storage.locations import KEY_LIMIT, Location, is_in_azure, is_in_store
from ratchet.destinations.storage.store import ObjectStore
from ratchet.errors import DestinationUnreachable

_DATA_FILE = "/part-00000-00000000-0000-0000-0000-000000000000-c000.snappy.parquet"
_QUICK = {"timeout": "5s", "max_retries": "1", "retry_timeout": "5s"}


def declared_rules(config: DeltaLakeConfig) -> list[Rule]:
    """Return the rules of the table that ratchet would create."""
    return [OutputValues(format="delta"), *_partition_rules(config.name, config.partition_by, {})]


def read_rules(config: DeltaLakeConfig, owner: Owner, store: ObjectStore | None) -> list[Rule] | None:
    """Return the rules of the existing table, or None if there is none yet."""
    from deltalake import DeltaTable
    from deltalake.exceptions import TableNotFoundError

    from ratchet.destinations.storage.errors import summarize

    storage = Storage.of(config.name, store)
    options = storage.options and storage.options | _QUICK
    try:
        table = DeltaTable(storage.place, storage_options=options)
        metadata, schema = table.metadata(), pa.schema(table.schema().to_arrow())
    except TableNotFoundError:
        return None
    except Exception as error:
        # delta-rs raises some errors without a class of its own.
        raise DestinationUnreachable(f"{owner}: {config.address}: {summarize(error, owner.private)}") from error
    required = tuple(field.name for field in schema if not field.nullable)
    return [
        OutputValues(format="delta"),
        *_partition_rules(config.name, metadata.partition_columns, metadata.configuration),
        *([NotNull(columns=required)] if required else []),
        *constraint_rules(metadata.configuration, owner.fields, schema),
    ]


def _partition_rules(location: str, columns: Sequence[str], properties: dict[str, str]) -> list[Rule]:
    if not columns:
        return []
    change_data = "/_change_data" if properties.get("delta.enableChangeDataFeed", "").lower() == "true" else ""
    if properties.get("delta.columnMapping.mode", "none").lower() != "none":
        # Such a table has random directory names.
        name_bytes = path_bytes = None
    elif is_in_store(location):
        name_bytes, path_bytes = None, KEY_LIMIT - len(Location.parse(location).prefix + change_data + _DATA_FILE)
    else:
        # A local file has a suffix while it is written.
        name_bytes, path_bytes = NAME_BYTES, PATH_BYTES - len(f"{location}{change_data}{_DATA_FILE}#1".encode())
    dots = [NoTrailingDot(columns=tuple(columns))] if path_bytes and is_in_azure(location) else []
    return [PartitionPath(columns=tuple(columns), name_bytes=name_bytes, path_bytes=path_bytes), *dots]
