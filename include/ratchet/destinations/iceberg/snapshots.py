"""Iceberg snapshots that keep the number of manifests bounded."""

from __future__ import annotations

from pyiceberg.manifest import ManifestFile
from pyiceberg.table import TableProperties, Transaction
from pyiceberg.table.snapshots import Operation
from pyiceberg.table.update.snapshot import _MergeAppendFiles, _OverwriteFiles


def new_snapshot(transaction: Transaction, summary: dict[str, str], *, overwrites: bool) -> _MergeAppendFiles:
    """Begin a snapshot, and enable manifest merging unless the table's owner has configured it."""
    if TableProperties.MANIFEST_MERGE_ENABLED not in transaction.table_metadata.properties:
        transaction.set_properties({TableProperties.MANIFEST_MERGE_ENABLED: "true"})
    producer, operation = (_Overwrite, Operation.OVERWRITE) if overwrites else (_Append, Operation.APPEND)
    return producer(operation, transaction, transaction._table.io, snapshot_properties=summary)


class _Append(_MergeAppendFiles):
    def _process_manifests(self, manifests: list[ManifestFile]) -> list[ManifestFile]:
        # An earlier partition spec may refer to a dropped column, and its manifests can then not be written.
        current = self._transaction.table_metadata.default_spec_id
        merged = super()._process_manifests([each for each in manifests if each.partition_spec_id == current])
        return merged + [each for each in manifests if each.partition_spec_id != current]


class _Overwrite(_OverwriteFiles, _Append):  # pyright: ignore[reportGeneralTypeIssues]
    """pyiceberg merges manifests only on appends, and every commit of a keyed sink may be an overwrite."""

    def _existing_manifests(self) -> list[ManifestFile]:
        return [each for each in super()._existing_manifests() if each.has_added_files() or each.has_existing_files()]
