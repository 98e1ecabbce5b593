"""The commit marker of an Iceberg table, and the detection of rollbacks.

The marker is in each snapshot's summary and in the table's properties. Summaries follow a rollback but expire.
Earlier metadata files still list the expired snapshots. Once those files are gone too, only the properties are left,
which ignore a rollback and so count only if nothing in the table contradicts them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from pyiceberg.expressions import GreaterThanOrEqual
from pyiceberg.manifest import DataFile, ManifestContent
from pyiceberg.serializers import FromInputFile
from pyiceberg.table import Table
from pyiceberg.table.snapshots import Snapshot, ancestors_of

from ratchet.destinations.port import Mark
from ratchet.sinks.types import TXID

STEP, TOKEN = "ratchet.step", "ratchet.token"
SEQUENCE = "ratchet.sequence-number"
"""The sequence number of the snapshot that set the marker."""
NEWEST_TXID = "ratchet.newest-txid"
"""The highest txid known to have rows in that snapshot, or 0."""


def read_mark(table: Table) -> Mark | None:
    """Return the marker of the table's current rows, or None if there is none or it cannot be determined."""
    mark, oldest = _parse(table.properties), None
    if mark is None:
        return None
    for oldest in ancestors_of(table.current_snapshot(), table.metadata):
        if inherited := mark_in(oldest):
            return inherited
    if oldest is not None and (inherited := next(filter(None, map(mark_in, _expired_ancestors(table, oldest))), None)):
        return inherited
    if oldest is None or not _may_descend(table, oldest, mark) or _lacks_newest_rows(table, oldest):
        return None
    return mark


def rollback_evidence(table: Table, added: Sequence[DataFile], dropped: Sequence[DataFile]) -> dict[str, str]:
    """Return the properties that reveal a rollback of the next snapshot after it has expired."""
    newest, previous = _newest_txid(table, added), int(table.properties.get(NEWEST_TXID, 0))
    if newest < previous and TXID.name in table.schema().column_names:
        # A replay, a deletion or an empty commit: the newest rows may be in files that stay.
        newest = max(newest, _newest_remaining(table, set(dropped), previous))
    return {SEQUENCE: str(table.metadata.next_sequence_number()), NEWEST_TXID: str(newest)}


def _newest_remaining(table: Table, dropped: set[DataFile], limit: int) -> int:
    """Return the highest txid in the files that stay. The search begins with the newest and ends at `limit`."""
    snapshot, newest = table.current_snapshot(), 0
    for manifest in sorted(snapshot.manifests(table.io) if snapshot else (), key=lambda each: -each.sequence_number):
        if manifest.content == ManifestContent.DATA and newest < limit:
            files = {entry.data_file for entry in manifest.fetch_manifest_entry(table.io)}
            newest = max(newest, _newest_txid(table, files - dropped))
    return newest


def _expired_ancestors(table: Table, oldest: Snapshot) -> Iterator[Snapshot]:
    """Yield the ancestors of the oldest retained snapshot, as far back as earlier metadata files show them."""
    for entry in reversed(table.metadata.metadata_log):
        try:
            metadata = FromInputFile.table_metadata(table.io.new_input(entry.metadata_file))
        except (FileNotFoundError, PermissionError):
            return
        # Expiry may have removed the link to the parent, so prefer this file's version of the snapshot.
        same = metadata.snapshot_by_id(oldest.snapshot_id) or oldest
        if same.parent_snapshot_id is not None:
            ancestors = list(ancestors_of(metadata.snapshot_by_id(same.parent_snapshot_id), metadata))
            yield from ancestors
            oldest = ancestors[-1] if ancestors else same


def _may_descend(table: Table, oldest: Snapshot, mark: Mark) -> bool:
    """Whether the marker's snapshot can be an ancestor of `oldest`, where the retained history begins."""
    first = oldest.sequence_number or 0
    for snapshot in table.snapshots():
        if mark_in(snapshot) == mark:
            # Replacing a table starts a history without a parent.
            return oldest.parent_snapshot_id is not None and (snapshot.sequence_number or 0) < first
    if SEQUENCE in table.properties:
        return int(table.properties[SEQUENCE]) < first
    # Version 0.1 stored no sequence number. Any later snapshot that has expired may have been the marker's.
    later = sum((snapshot.sequence_number or 0) > first for snapshot in table.snapshots())
    return first + later + 1 >= table.metadata.next_sequence_number()


def _lacks_newest_rows(table: Table, oldest: Snapshot) -> bool:
    """Whether the retained history begins with older transactions only, as after a rollback and a compaction.

    A deletion within that history is no rollback. A table without any of the pipeline's rows also passes: a retention
    job empties the table of an idle pipeline.
    """
    newest = int(table.properties.get(NEWEST_TXID, 0))
    if newest == 0 or _files_since(table, newest) or not _files_since(table, 0):
        return False
    entries = (
        entry
        for manifest in oldest.manifests(table.io)
        for entry in manifest.fetch_manifest_entry(table.io, discard_deleted=False)
    )
    return _newest_txid(table, (entry.data_file for entry in entries)) < newest


def _files_since(table: Table, txid: int) -> set[DataFile]:
    scan = table.scan(GreaterThanOrEqual(TXID.name, txid))  # pyright: ignore[reportCallIssue]
    return {task.file for task in scan.plan_files()}


def _newest_txid(table: Table, files: Iterable[DataFile]) -> int:
    """Return the highest txid in the files' statistics, or 0."""
    if TXID.name not in table.schema().column_names:
        return 0
    column = table.schema().find_field(TXID.name).field_id
    return max((int.from_bytes((file.upper_bounds or {}).get(column, b""), "little") for file in files), default=0)


def _parse(values: Mapping[str, str]) -> Mark | None:
    return Mark(int(values[STEP]), int(values[TOKEN])) if STEP in values and TOKEN in values else None


def mark_in(snapshot: Snapshot) -> Mark | None:
    """Return the marker in a snapshot's summary, or None if another writer made the snapshot."""
    return _parse(snapshot.summary.additional_properties) if snapshot.summary else None
