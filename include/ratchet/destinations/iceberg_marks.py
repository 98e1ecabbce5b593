"""The commit marker of an Iceberg table, and the detection of rollbacks.

The marker is in each snapshot's summary and in the table's properties. Summaries follow a rollback but expire.
Properties never expire but ignore a rollback, so they count only if nothing in the table contradicts them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pyiceberg.expressions import GreaterThanOrEqual
from pyiceberg.manifest import DataFile
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata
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
        if inherited := _mark_in(oldest):
            return inherited
    if oldest is None or not _may_descend(table, oldest, mark) or _lacks_newest_rows(table):
        return None
    return mark


def rollback_evidence(metadata: TableMetadata, added: Sequence[DataFile], extends: Mark | None) -> dict[str, str]:
    """Return the properties that reveal a rollback of the next snapshot after it has expired.

    `extends` is the current marker if the snapshot keeps all of that marker's rows.
    """
    txids = [0]
    if extends is not None and extends == _parse(metadata.properties):
        txids.append(int(metadata.properties.get(NEWEST_TXID, 0)))
    if added:
        column = metadata.schema().find_field(TXID.name).field_id
        txids += [int.from_bytes(file.upper_bounds.get(column, b""), "little") for file in added]
    return {SEQUENCE: str(metadata.next_sequence_number()), NEWEST_TXID: str(max(txids))}


def _may_descend(table: Table, oldest: Snapshot, mark: Mark) -> bool:
    """Whether the marker's snapshot can be an ancestor of `oldest`, where the retained history begins."""
    first = oldest.sequence_number or 0
    for snapshot in table.snapshots():
        if _mark_in(snapshot) == mark:
            # Replacing a table starts a history without a parent.
            return oldest.parent_snapshot_id is not None and (snapshot.sequence_number or 0) < first
    if SEQUENCE in table.properties:
        return int(table.properties[SEQUENCE]) < first
    # Version 0.1 stored no sequence number. Any later snapshot that has expired may have been the marker's.
    later = sum((snapshot.sequence_number or 0) > first for snapshot in table.snapshots())
    return first + later + 1 >= table.metadata.next_sequence_number()


def _lacks_newest_rows(table: Table) -> bool:
    """Whether file statistics show older transactions only, as after a rollback followed by a compaction.

    A table without any of the pipeline's rows passes: a retention job empties the table of an idle pipeline.
    """
    newest = int(table.properties.get(NEWEST_TXID, 0))
    return newest > 0 and not _has_rows_since(table, newest) and _has_rows_since(table, 0)


def _has_rows_since(table: Table, txid: int) -> bool:
    return any(table.scan(GreaterThanOrEqual(TXID.name, txid)).plan_files())  # pyright: ignore[reportCallIssue]


def _parse(values: Mapping[str, str]) -> Mark | None:
    return Mark(int(values[STEP]), int(values[TOKEN])) if STEP in values and TOKEN in values else None


def _mark_in(snapshot: Snapshot) -> Mark | None:
    return _parse(snapshot.summary.additional_properties) if snapshot.summary else None
