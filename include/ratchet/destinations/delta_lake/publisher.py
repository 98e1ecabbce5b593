"""Publishes directly written files in a Delta Lake table, together with the commit marker.

delta-rs does not check files that it has not written, so tables whose features need such checks are refused. Commits
use no retries of the library's own: a removal that it rebased over a compaction would keep the removed rows.
"""

from __future__ import annotations

import json
import time
from contextlib import ExitStack
from functools import partial
from secrets import token_hex
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from deltalake import CommitProperties, DeltaTable, Schema
from deltalake.exceptions import CommitFailedError
from deltalake.transaction import AddAction, RemoveAction

from ratchet.destinations import manifests
from ratchet.destinations.delta_lake.client import ConcurrentChange, DeltaLakeClient, retry_conflicts
from ratchet.destinations.delta_lake.files import all_files, logged_partition, of_transaction
from ratchet.destinations.delta_lake.staging import WRITTEN_FOR, DeltaStaging, statistics_of, to_json
from ratchet.destinations.direct import Publisher, Staged
from ratchet.destinations.manifests import TableLayout
from ratchet.destinations.port import Mark
from ratchet.destinations.storage.writers import DataFile, ParquetFile
from ratchet.errors import DestinationRefused
from ratchet.sinks.staging import Staging
from ratchet.sinks.types import TXID
from ratchet.values.arrow import arrow_schema

FEATURES = frozenset(
    {"appendOnly", "changeDataFeed", "checkConstraints", "columnMapping", "generatedColumns", "invariants"}
    | {"timestampNtz"}
)
"""The table features that are allowed. Constraints, mapped and generated columns and invariants must be unused."""


class DeltaLakePublisher(DeltaLakeClient, Publisher):
    """A Delta Lake table as the `into` of a sink."""

    def staging(self) -> Staging:
        with self._translating_errors():
            layout = self._layout(retry_conflicts(self._with_columns))
        written = layout.restricted({column.name: column.nullable for column in self._owner.columns})
        if required := sorted(layout.required - written.required):
            raise DestinationRefused(
                f"{self._where}: column {required[0]} is not nullable in the table, but rows may have no value for it. "
                "Declare it not null in the sink, or make it nullable."
            )
        if foreign := [name for name in layout.partitioning if name not in written.columns]:
            raise DestinationRefused(
                f"{self._where} is partitioned by {foreign[0]}, which is not a column of the sink. Declare it."
            )
        return DeltaStaging(self._owner, self._config.address, self._volume, written)

    def check(self, staged: Staged) -> None:
        with self._translating_errors():
            self._checked_files(self._existing_table(), staged)

    def publish(self, at: Mark, to: Mark, staged: Staged) -> bool:
        with self._translating_errors():
            return retry_conflicts(partial(self._publish, at, to, staged))

    def _with_columns(self) -> DeltaTable:
        """Return the table, after a commit that adds the sink's missing columns if there are any."""
        table, columns = self._existing_table(), self._owner.columns
        self._check_features(table)
        self._check_columns(table, columns)
        self._string_partitions(table)
        existing, once = {field.name for field in table.schema().fields}, CommitProperties(max_commit_retries=0)
        missing = arrow_schema(tuple(column for column in columns if column.name not in existing))
        try:
            if missing.names:
                table.alter.add_columns(
                    Schema.from_arrow(missing).fields,
                    commit_properties=once,
                    post_commithook_properties=self._hooks(table),
                )
            return table
        except CommitFailedError as error:
            raise ConcurrentChange(f"{self._where}: another writer changed the table concurrently") from error

    def _publish(self, at: Mark, to: Mark, staged: Staged) -> bool:
        # The marker is compared on the handle that commits, which nothing may refresh in between.
        table = self._table()
        if table is None or self._mark(table) != at:
            return False
        files, now = self._checked_files(table, staged), time.time_ns() // 1_000_000
        if staged.replaces and self._relocate(table):
            return self._publish(at, to, staged)
        removed, rewritten = self._without(table, staged.txid, now) if staged.replaces else ([], [])
        added = [
            AddAction(file.path, file.bytes, file.metadata["partition"], now, True, _statistics(file))
            for file in (*files, *rewritten)
        ]
        if self._correct_statistics(table, (), [action.stats for action in added]) or self._check_retention(table):
            return self._publish(at, to, staged)
        properties, version = self._commit_properties(to, staged.txid), table.version()
        properties.max_commit_retries = 0
        try:
            table.create_write_transaction(
                [*removed, *added],
                mode="append",
                schema=table.schema(),
                partition_by=table.metadata().partition_columns,
                commit_properties=properties,
                post_commithook_properties=self._hooks(table),
            )
        except CommitFailedError as error:
            return self._handle_failed_commit(version, at, error)
        self.written_version = f"table version {version + 1}"
        manifests.after_publishing(self._volume, staged, files, self._where)
        return True

    def _checked_files(self, table: DeltaTable, staged: Staged) -> list[DataFile]:
        self._check_features(table)
        if staged.replaces and table.metadata().configuration.get("delta.appendOnly", "").lower() == "true":
            raise DestinationRefused(
                f"{self._where} is append-only, so its rows cannot be replaced. Unset delta.appendOnly."
            )
        return manifests.files_of(manifests.load(self._volume, staged, self._where, self._layout(table)))

    def _layout(self, table: DeltaTable) -> TableLayout:
        metadata, fields = table.metadata(), json.loads(table.schema().to_json())["fields"]
        return TableLayout(
            table=str(metadata.id),
            partitioning=tuple(metadata.partition_columns),
            columns={field["name"]: json.dumps(field["type"], sort_keys=True) for field in fields},
            required=frozenset(field["name"] for field in fields if not field["nullable"]),
        )

    def _check_features(self, table: DeltaTable) -> None:
        properties, protocol = table.metadata().configuration, table.protocol()
        unsupported = sorted({*(protocol.reader_features or ()), *(protocol.writer_features or ())} - FEATURES)
        if any(name.startswith("delta.constraints.") for name in properties):
            unsupported.append("CHECK constraints")
        if properties.get("delta.columnMapping.mode", "none").lower() != "none":
            unsupported.append("column mapping")
        if any(
            key in table.schema().to_json()
            for key in ('"delta.invariants"', '"delta.generationExpression"', '"delta.identity.')
        ):
            unsupported.append("generated columns or invariants")
        if unsupported:
            raise DestinationRefused(
                f"{self._where} uses {', '.join(unsupported)}, which direct writes do not support. Remove that from "
                "the table, or deliver to it with to=."
            )

    def _without(self, table: DeltaTable, txid: int, now: int) -> tuple[list[RemoveAction], list[DataFile]]:
        """Return the removal of each current file with rows of the transaction, and files with their other rows."""
        removed, rewritten = list[RemoveAction](), list[DataFile]()
        schema = pa.schema(table.schema().to_arrow())
        files, columns = of_transaction(all_files(table), txid), table.metadata().partition_columns
        if not files.num_rows:
            return [], []
        for action in files.select(["path", "size_bytes", *(f"partition.{name}" for name in columns)]).to_pylist():
            path = unquote(action["path"])
            partition = logged_partition({name: action[f"partition.{name}"] for name in columns})
            direct = WRITTEN_FOR.search(path)
            if direct and int(direct[1]) != txid:
                continue
            if not direct:
                has_rows, remainder = self._rewrite(path, partition, txid, schema)
                if not has_rows:
                    continue
                rewritten += remainder
            removed.append(RemoveAction(path, True, now, action["size_bytes"], partition))
        return removed, rewritten

    def _rewrite(
        self, path: str, partition: dict[str, str | None], txid: int, schema: pa.Schema
    ) -> tuple[bool, list[DataFile]]:
        """Return whether a compacted file has rows of the transaction, and a new file if it also has others."""
        # Other writers store timestamps as INT96, which Arrow would read as nanoseconds.
        with self._volume.open(path) as source, pq.ParquetFile(source, coerce_int96_timestamp_unit="us") as file:
            if TXID.name not in file.schema_arrow.names:
                return False, []
            txids = (batch.column(0) for batch in file.iter_batches(1 << 20, columns=[TXID.name]))
            count = sum(pc.equal(each, txid).true_count for each in txids)
            if count in (0, file.metadata.num_rows):
                return count > 0, []
            stored = pa.schema(
                [field for field in schema if field.name in file.schema_arrow.names and field.name not in partition]
            )
            new_path = f"{path.rpartition('/')[0]}/part-{token_hex(16)}.parquet".lstrip("/")
            target = ParquetFile(
                self._volume, new_path, lambda footer: {"partition": partition, "stats": statistics_of(footer)}
            )
            with ExitStack() as stack:
                stack.callback(target.abandon)
                for batch in file.iter_batches(1 << 17):
                    # Cast first, because delta-rs writes string views, which Arrow cannot filter.
                    rows = pa.Table.from_batches([batch]).select(stored.names).cast(stored)
                    target.write(rows.filter(pc.fill_null(pc.not_equal(batch.column(TXID.name), txid), True)))
                return True, [target.finish()]


def _statistics(file: DataFile) -> str:
    # The manifest may come from an earlier release, which escaped non-ASCII characters.
    return to_json(json.loads(file.metadata["stats"]))
