"""Reads and writes the actions of a Delta log verbatim, which delta-rs cannot do because it re-encodes paths."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Sequence
from typing import Any

import pyarrow.parquet as pq
from deltalake import DeltaTable

from ratchet.destinations.delta_lake.staging import to_json
from ratchet.destinations.storage.volume import Bucket, Directory

Action = dict[str, Any]
_ADD_FIELDS = "path", "partitionValues", "size", "stats", "tags", "deletionVector"


def read_backwards(volume: Directory | Bucket, version: int) -> Iterator[list[Action]]:
    """Yield the actions of each commit, from `version` back to the oldest that has not expired."""
    while version >= 0 and (content := volume.get(_path(version, "json"))) is not None:
        yield [json.loads(line) for line in content.splitlines() if line.strip()]
        version -= 1


def checkpointed_adds(table: DeltaTable, volume: Directory | Bucket, paths: Collection[str]) -> Iterator[Action]:
    """Yield the add actions of the given paths from a new checkpoint.

    Other writers' checkpoints come in several layouts, while that of delta-rs is a single file.
    """
    table.create_checkpoint()
    with volume.open(_path(table.version(), "checkpoint.parquet")) as source, pq.ParquetFile(source) as file:
        for batch in file.iter_batches(4096, columns=[f"add.{name}" for name in _ADD_FIELDS]):
            for add in batch.column(0).to_pylist(maps_as_pydicts="strict"):
                if add and add["path"] in paths:
                    yield add


def commit(volume: Directory | Bucket, version: int, actions: Sequence[Action]) -> bool:
    """Write a version. Return False if it exists, which after a repeated request may be through this very call."""
    content = "".join(to_json(action) + "\n" for action in actions)
    return volume.put_if_absent(_path(version, "json"), content.encode())


def _path(version: int, suffix: str) -> str:
    return f"_delta_log/{version:020d}.{suffix}"
