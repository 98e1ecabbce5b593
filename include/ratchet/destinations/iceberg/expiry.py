"""Removes old snapshots from an Iceberg table's metadata, which every commit reads and writes whole."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from itertools import pairwise

from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table import Table, TableProperties
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import MAIN_BRANCH, SnapshotRef, SnapshotRefType
from pyiceberg.table.snapshots import Operation, Snapshot
from pyiceberg.table.update import AssertRefSnapshotId, AssertTableUUID, RemoveSnapshotsUpdate

from ratchet.destinations.iceberg.history import updates
from ratchet.destinations.iceberg.marks import mark_in

MAX_SNAPSHOTS = 100
MIN_AGE_MS = 86_400_000
"""The default time for which other engines' rewrites and streams can rely on a snapshot that was current."""
MAX_AGE_MS = 7 * 86_400_000
BATCH = 2_000
"""The most snapshots to remove in one commit. Catalogs take quadratic time for it."""


def expirable(metadata: TableMetadata, at: datetime) -> list[Snapshot]:
    """Return the snapshots that are due at a time, oldest first. None is due that the owner's settings keep."""
    main, now = metadata.refs.get(MAIN_BRANCH), at.timestamp() * 1000
    if main is None:
        return []
    min_count = main.min_snapshots_to_keep or int(metadata.properties.get(TableProperties.MIN_SNAPSHOTS_TO_KEEP, 1))
    min_age = main.max_snapshot_age_ms or int(metadata.properties.get(TableProperties.MAX_SNAPSHOT_AGE_MS, MIN_AGE_MS))
    by_id = {snapshot.snapshot_id: snapshot for snapshot in metadata.snapshots}
    history = list(_ancestors(by_id, main.snapshot_id))
    # The marker is found by following parents, so the chain to it must stay whole.
    to_marker = next((number for number, each in enumerate(history, 1) if mark_in(each)), len(history))
    kept = {each.snapshot_id for each in history[: max(min_count, to_marker)]}
    # However old a snapshot is, readers start from it until the next one replaces it.
    kept.update(old.snapshot_id for old, new in pairwise(metadata.snapshot_log) if now - new.timestamp_ms < min_age)
    for name, ref in metadata.refs.items():
        kept.add(ref.snapshot_id)
        if name != MAIN_BRANCH and ref.snapshot_ref_type == SnapshotRefType.BRANCH:
            kept.update(each.snapshot_id for each in _ancestors(by_id, ref.snapshot_id))
    # Snapshots outside the history, such as staged ones, expire only by age.
    surplus = {each.snapshot_id for each in history[MAX_SNAPSHOTS:]}
    return [
        each
        for each in sorted(metadata.snapshots, key=lambda each: each.sequence_number or 0)
        if each.snapshot_id not in kept
        and now - each.timestamp_ms >= (min_age if each.snapshot_id in surplus else max(min_age, MAX_AGE_MS))
    ]


def has_old_snapshots(metadata: TableMetadata, before: datetime) -> bool:
    """Return whether a snapshot, on any branch or tag, may have rows that were deleted before a time."""
    limit, current = before.timestamp() * 1000, set[int]()
    # The snapshots from the last delivery or earlier deletion on lack the rows, however old they are.
    for each in _ancestors({each.snapshot_id: each for each in metadata.snapshots}, metadata.current_snapshot_id):
        current.add(each.snapshot_id)
        deletes = each.summary is not None and each.summary.operation in (Operation.DELETE, Operation.OVERWRITE)
        if mark_in(each) or (deletes and each.timestamp_ms <= limit):
            break
    return any(each.timestamp_ms <= limit for each in metadata.snapshots if each.snapshot_id not in current)


def expire(table: Table, snapshots: Sequence[Snapshot]) -> None:
    """Remove snapshots, but none of their files, and correct the history that earlier removals left.

    Raises CommitFailedException if a branch or tag has moved.
    """
    metadata, ids = table.metadata, [each.snapshot_id for each in snapshots]
    if isinstance(table.catalog, SqlCatalog):
        unchanged = _AssertUnchanged(uuid=metadata.table_uuid, refs=metadata.refs, snapshots=frozenset(ids))
        table._do_commit(updates(table, ids), (unchanged,))
        return
    refs = [
        AssertRefSnapshotId.model_validate({"ref": name, "snapshot-id": ref.snapshot_id})
        for name, ref in metadata.refs.items()
    ]
    # One update per snapshot, for REST servers that take no more.
    removals = tuple(RemoveSnapshotsUpdate.model_validate({"snapshot-ids": [each]}) for each in ids)
    table._do_commit(removals, (AssertTableUUID(uuid=metadata.table_uuid), *refs))


class _AssertUnchanged(AssertTableUUID):
    """Also detects a new tag or another expiry, which the REST protocol cannot express."""

    refs: dict[str, SnapshotRef]
    snapshots: frozenset[int]

    def validate(self, base_metadata: TableMetadata | None) -> None:
        super().validate(base_metadata)
        assert base_metadata is not None, "the table has its UUID"
        if base_metadata.refs != self.refs or self.snapshots - {each.snapshot_id for each in base_metadata.snapshots}:
            raise CommitFailedException("the table's branches, tags or snapshots have changed")


def _ancestors(by_id: Mapping[int, Snapshot], snapshot_id: int | None) -> Iterator[Snapshot]:
    """Like pyiceberg's `ancestors_of`, which searches the whole list for each parent."""
    while snapshot_id is not None and snapshot_id in by_id:
        yield by_id[snapshot_id]
        snapshot_id = by_id[snapshot_id].parent_snapshot_id
