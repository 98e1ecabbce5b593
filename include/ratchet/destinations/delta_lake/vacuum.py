"""Selects the files that a Delta table no longer needs."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import timedelta
from math import ceil
from pathlib import PurePosixPath
from urllib.parse import unquote

from deltalake import DeltaTable

from ratchet.destinations.delta_lake.files import all_files

FILE_RETENTION, LOG_RETENTION = "delta.deletedFileRetentionDuration", "delta.logRetentionDuration"
MINIMUM = timedelta(days=7)
MARGIN = timedelta(days=1)
"""Added to the age of a pending attempt, for clocks that differ and for the time that upkeep itself takes."""
_INTERVAL = re.compile(r"interval (\d+) (microsecond|millisecond|second|minute|hour|day|week)s?")


def unreadable_retentions(properties: Mapping[str, str]) -> list[str]:
    """Return the retention properties that delta-rs might silently replace with its defaults."""
    names = FILE_RETENTION, LOG_RETENTION
    return [name for name in names if name in properties and not _INTERVAL.fullmatch(properties[name])]


def obsolete_files(table: DeltaTable, pending: timedelta) -> list[str]:
    """Return the removed and orphaned files that are older than the retention and than every pending attempt.

    A full VACUUM would also delete unrelated files, and all data of a table in a subdirectory.
    """
    metadata, retention = table.metadata(), max(MINIMUM, pending + MARGIN)
    if configured := _INTERVAL.fullmatch(metadata.configuration.get(FILE_RETENTION, "")):
        retention = max(retention, timedelta(**{f"{configured[2]}s": int(configured[1])}))
    hours = ceil(retention / timedelta(hours=1))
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
