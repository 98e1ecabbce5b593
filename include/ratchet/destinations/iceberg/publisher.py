"""Publishes directly written files in an Iceberg table, together with the commit marker.

pyiceberg takes any file to be of the current schema and partition spec. So the layout is compared before each commit,
and the commit asserts that the schema and the spec have not changed since.
"""

from __future__ import annotations

from contextlib import suppress

from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.rest.auth import AUTH_MANAGER
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata

from ratchet.destinations import manifests
from ratchet.destinations.direct import Publisher, Staged
from ratchet.destinations.iceberg.client import ATTEMPTS, IcebergClient, SingleAttempt
from ratchet.destinations.iceberg.deletes import TransactionDeletion
from ratchet.destinations.iceberg.login import CatalogLogin
from ratchet.destinations.iceberg.marks import read_mark
from ratchet.destinations.iceberg.staging import IcebergStaging, TableFiles, restored
from ratchet.destinations.iceberg.types import name_of
from ratchet.destinations.manifests import TableLayout
from ratchet.destinations.port import Mark
from ratchet.destinations.storage.writers import DataFile
from ratchet.sinks.staging import Staging

_CATALOG_SECRETS = "uri", "credential", "token"
"""Properties that workers need only if the catalog signs their requests."""


class IcebergPublisher(IcebergClient, Publisher):
    """An Iceberg table as the `into` of a sink."""

    def staging(self) -> Staging:
        with self._translating_errors():
            table = self._with_columns()
            schema = table.schema()
            nullable = {str(schema.find_field(name_of(c)).field_id): c.nullable for c in self._owner.columns}
            # Workers need none of the history.
            history = dict.fromkeys(("snapshots", "snapshot_log", "metadata_log"), [])
            metadata = table.metadata.model_copy(update={**history, "refs": {}, "current_snapshot_id": None})
            layout = _layout(table.metadata).restricted(nullable)
            return IcebergStaging(self._owner, self._config.address, _files_of(table), layout, metadata)

    def check(self, staged: Staged) -> None:
        with self._translating_errors():
            table = self._existing_table()
            self._checked_files(table, _files_of(table), staged)

    def publish(self, at: Mark, to: Mark, staged: Staged) -> bool:
        with self._translating_errors():
            for _ in range(ATTEMPTS):
                table = self._table()
                if table is None or read_mark(table) != at:
                    return False
                volume = _files_of(table)
                files, transaction = self._checked_files(table, volume, staged), SingleAttempt(table)
                deletion = TransactionDeletion(staged.txid) if staged.replaces else None
                self._stage(transaction, to, staged.txid, list(restored(files, table.metadata)), deletion)
                try:
                    transaction.commit_once()
                except CommitFailedException:
                    continue
                self.written_version = f"snapshot {table.metadata.current_snapshot_id}"
                manifests.after_publishing(volume, staged, files, self._where)
                return True
            raise self._conflict()

    def _with_columns(self) -> Table:
        """Return the table, after a commit that adds the sink's missing columns if there are any."""
        for _ in range(ATTEMPTS):
            table = self._existing_table()
            transaction = SingleAttempt(table)
            self._check_columns(transaction, self._owner.columns)
            if transaction.table_metadata.current_schema_id == table.metadata.current_schema_id:
                return table
            with suppress(CommitFailedException):
                transaction.commit_once()
                return table
        raise self._conflict()

    def _checked_files(self, table: Table, volume: TableFiles, staged: Staged) -> list[DataFile]:
        return manifests.files_of(manifests.load(volume, staged, self._where, _layout(table.metadata)))


def _files_of(table: Table) -> TableFiles:
    properties = {name: value for name, value in table.io.properties.items() if isinstance(value, str)}
    if "s3.signer" not in properties:
        properties = {name: value for name, value in properties.items() if name not in _CATALOG_SECRETS}
    elif isinstance(table.catalog, RestCatalog):
        properties = {**properties, AUTH_MANAGER: CatalogLogin(table.catalog)}
    return TableFiles(table.location(), properties)


def _layout(metadata: TableMetadata) -> TableLayout:
    """Columns are identified by field id, so a renamed one fits and one that was dropped and added again does not."""
    fields = metadata.schema().fields
    return TableLayout(
        table=str(metadata.table_uuid),
        partitioning=tuple(f"{part.field_id}:{part.transform}({part.source_id})" for part in metadata.spec().fields),
        columns={str(field.field_id): field.field_type.model_dump_json() for field in fields},
        required=frozenset(str(field.field_id) for field in fields if field.required),
    )
