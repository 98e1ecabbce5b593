"""Selects the files that a Delta table no longer needs."""

from __future__ import annotations

from datetime import timedelta
from math import ceil
from pathlib import PurePosixPath
from urllib.parse import unquote

from deltalake import DeltaTable

from ratchet.destinations.delta_lake.files import all_files
from ratchet.destinations.delta_lake.retention import FILE_RETENTION, duration

MINIMUM = timedelta(days=7)
MARGIN = timedelta(days=1)
"""Added to the age of a pending attempt, for clocks that differ and for the time that upkeep itself takes."""


def obsolete_files(table: DeltaTable, pending: timedelta) -> list[str]:
    """Return the removed and orphaned files that are older than the retention and than every pending attempt."""
    retention = max(MINIMUM, pending + MARGIN, duration(table.metadata().configuration, FILE_RETENTION) or MINIMUM)
    return unreferenced_files(table, ceil(retention / timedelta(hours=1)))


def unreferenced_files(table: DeltaTable, hours: int) -> list[str]:
    """Return the files that were removed or orphaned at least this long ago. Some may be deleted already.

    A full VACUUM would also delete unrelated files, and all data of a table in a subdirectory.
    """
    metadata = table.metadata()
    candidates = table.vacuum(hours, dry_run=True, enforce_retention_duration=False, full=True)
    # Writers spell the same directory in different ways, so a live file is recognized by its name alone.
    live = {PurePosixPath(unquote(path)).name for path in all_files(table)["path"].to_pylist()}
    prefixes = ("_change_data", *(f"{name}=" for name in metadata.partition_columns))
    return [
        str(path)
        for path in map(PurePosixPath, candidates)
        if (path.suffix == ".parquet" or path.match("ratchet-*.manifest"))
        and path.name not in live
        and all(unquote(directory).startswith(prefixes) for directory in path.parent.parts)
    ]
