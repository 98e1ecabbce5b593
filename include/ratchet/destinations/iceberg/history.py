"""Keeps the snapshot log and parent ids of a table in a SQL catalog as Iceberg's specification requires.

When pyiceberg removes a snapshot, it keeps the earlier log entries and clears the parent id of the snapshot's children.
Readers then cannot see that history is missing: time travel returns an older state, and changelog reads skip commits.
A REST catalog applies removals itself, and its protocol cannot express these updates.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pyiceberg.avro.file import AvroFile
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Snapshot, SnapshotLogEntry
from pyiceberg.table.update import RemoveSnapshotsUpdate, _apply_table_update, _TableMetadataUpdateContext


class HistoryUpdate(RemoveSnapshotsUpdate):
    """Corrects the effects of pyiceberg's earlier removals, and then removes snapshots without those effects."""

    parents: dict[int, int]
    """The parent ids to restore, by snapshot id."""


def updates(table: Table, expired: Sequence[int] = ()) -> tuple[HistoryUpdate, ...]:
    """Return the update that corrects the table's history and removes snapshots, or none if there is nothing to do."""
    parents = cleared_parents(table)
    if not parents and not expired:
        return ()
    return (HistoryUpdate.model_validate({"snapshot-ids": expired, "parents": parents}),)


def cleared_parents(table: Table) -> dict[int, int]:
    """Return the parent ids that pyiceberg has cleared and ratchet can restore, by snapshot id."""
    if not isinstance(table.catalog, SqlCatalog):
        return {}
    roots = (each for each in table.snapshots() if each.parent_snapshot_id is None and each.sequence_number != 1)
    return {each.snapshot_id: parent for each in roots if (parent := _original_parent(table, each)) is not None}


def _original_parent(table: Table, snapshot: Snapshot) -> int | None:
    """Read the parent id from the header of the snapshot's manifest list, which never changes."""
    try:
        with AvroFile(table.io.new_input(snapshot.manifest_list)) as file:
            parent = file.header.meta.get("parent-snapshot-id", "")
    except OSError:
        # An old snapshot's files may be deleted or archived, which must not stop a delivery. The next one tries again.
        return None
    return int(parent) if parent.removeprefix("-").isdigit() else None


@_apply_table_update.register(HistoryUpdate)
def _apply(update: HistoryUpdate, base: TableMetadata, context: _TableMetadataUpdateContext) -> TableMetadata:
    by_id = {each.snapshot_id: each for each in base.snapshots}
    for child in update.parents.keys() & by_id.keys():
        by_id[child] = by_id[child].model_copy(update={"parent_snapshot_id": update.parents[child]})
    expired, log = set(update.snapshot_ids), base.snapshot_log
    kept = {snapshot_id: each for snapshot_id, each in by_id.items() if snapshot_id not in expired}
    start = max((number for number, entry in enumerate(log, 1) if entry.snapshot_id not in kept), default=0)
    if update.parents:
        end = base.next_sequence_number()
        gaps = (n for n in range(start + 1, len(log)) if _may_lack_entries(log[n - 1], log[n], by_id, end))
        start = max(gaps, default=start)
    # The library's removal also drops the snapshots' table statistics, but not their partition statistics.
    metadata = _apply_table_update.dispatch(RemoveSnapshotsUpdate)(update, base, context)
    statistics = [each for each in base.partition_statistics if each.snapshot_id in kept]
    return metadata.model_copy(
        update={"snapshots": list(kept.values()), "snapshot_log": log[start:], "partition_statistics": statistics}
    )


def _may_lack_entries(
    earlier: SnapshotLogEntry, later: SnapshotLogEntry, by_id: Mapping[int, Snapshot], next_sequence_number: int
) -> bool:
    """Whether a snapshot that has expired may have been current between two adjacent log entries."""
    snapshot = by_id[later.snapshot_id]
    if later.timestamp_ms == snapshot.timestamp_ms and snapshot.parent_snapshot_id is not None:
        return snapshot.parent_snapshot_id not in by_id
    # After a rollback or a replacement, only a missing sequence number shows that there was a commit in between.
    times = {each.sequence_number or 0: each.timestamp_ms for each in by_id.values()}
    first = max((number for number, at in times.items() if at <= earlier.timestamp_ms), default=0)
    end = min((number for number, at in times.items() if at >= later.timestamp_ms), default=next_sequence_number)
    return any(number not in times for number in range(first + 1, end))
