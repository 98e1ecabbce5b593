"""Writes rows and the commit marker to an Iceberg table in one snapshot.

The commit also stores the marker in the table's properties, which outlive snapshots. Every marker change adds a
snapshot and asserts that the branch has not moved since the marker was read, which provides the compare-and-set.
pyiceberg's own retry is bypassed, because the marker must be compared again first.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager

from pyiceberg.catalog import Catalog
from pyiceberg.exceptions import (
    BadRequestError,
    CommitFailedException,
    ForbiddenError,
    NamespaceAlreadyExistsError,
    NoSuchNamespaceError,
    NoSuchTableError,
    OAuthError,
    RESTError,
    TableAlreadyExistsError,
    UnauthorizedError,
)
from pyiceberg.expressions import NotNull
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import Table, TableProperties, Transaction
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.update import AssertTableUUID
from pyiceberg.transforms import parse_transform
from sqlalchemy.exc import IntegrityError, InterfaceError, OperationalError

from ratchet.destinations.arrow_rows import arrow_rows
from ratchet.destinations.content import Change, Content, Puts
from ratchet.destinations.iceberg.catalog import has_tables, make_tables, opened
from ratchet.destinations.iceberg.config import IcebergConfig, Part
from ratchet.destinations.iceberg.deletes import Gone, OfKeys, OfTransaction
from ratchet.destinations.iceberg.files import DataFiles
from ratchet.destinations.iceberg.marks import NEWEST_TXID, STEP, TOKEN, read_mark, rollback_evidence
from ratchet.destinations.iceberg.snapshots import new_snapshot
from ratchet.destinations.iceberg.types import (
    as_written,
    is_alike,
    parquet_schema,
    schema_of,
    written_schema,
)
from ratchet.destinations.port import Mark, Outside, Owner, no_answer, no_entry
from ratchet.errors import DestinationRefused, DestinationUnreachable, RatchetError
from ratchet.sinks.types import TXID
from ratchet.spec.columns import Column

PIPELINE, SINK = "ratchet.pipeline", "ratchet.sink"
"""The table properties that identify its owner. Snapshot summaries have them too, with the txid."""
_TRIES = 5
"""The maximum number of attempts when other writers change the table during a commit."""


class IcebergTable(Outside):
    """A table in an Iceberg catalog."""

    GONE = (
        "there is no such table in the catalog, or it has no mark any more, since somebody has replaced its rows "
        f"or rolled it back (if you only deleted its newest rows, unset the table property {NEWEST_TXID} to resume)"
    )

    def __init__(self, declared: IcebergConfig, owner: Owner, catalog: Catalog):
        self._declared, self._owner, self._catalog = declared, owner, catalog

    @classmethod
    @contextmanager
    def connected(cls, declared: IcebergConfig, owner: Owner, by: str) -> Generator[IcebergTable]:
        """Open the table, given the catalog's properties as JSON."""
        where = f"{owner}: {declared.address}"
        with ExitStack() as stack:
            with _told(where, owner):
                catalog = stack.enter_context(opened(declared.catalog, by, where))
            yield cls(declared, owner, catalog)

    def mark(self) -> Mark | None:
        with self._told():
            table = self._table()
            return None if table is None else read_mark(table)

    def start(self, mark: Mark) -> None:
        with self._told():
            self._make()
            self._write(None, mark, None, None)

    def apply(self, at: Mark, to: Mark, change: Change | Puts) -> bool:
        with self._told():
            if isinstance(change, Puts):
                return self._write(at, to, change, OfKeys([column.name for column in change.key]))
            return self._write(at, to, change, OfTransaction(change.txid) if change.replaces else None)

    def counted(self) -> Iterator[tuple[int, int]]:
        with self._told():
            table = self._table()
            if table is None:
                return
            ours = NotNull(TXID.name)  # pyright: ignore[reportCallIssue]
            for batch in table.scan(ours, selected_fields=(TXID.name,)).to_arrow_batch_reader():
                for count in batch.column(0).value_counts():
                    yield count["values"].as_py(), count["counts"].as_py()

    def restart(self, at: Mark | None, to: Mark, content: Content | None) -> bool:
        with self._told():
            self._make()
            # Rows that users inserted have no txid, and are kept.
            return self._write(at, to, content, None if content is None else OfTransaction(None))

    def _table(self) -> Table | None:
        """Load the current table. Raises DestinationRefused for another owner or an unsupported format version."""
        if not has_tables(self._catalog):
            return None
        try:
            table = self._catalog.load_table(self._declared.name)
        except (NoSuchTableError, NoSuchNamespaceError):
            return None
        whose = table.properties.get(PIPELINE), table.properties.get(SINK)
        if whose not in ((None, None), (self._owner.pipeline, self._owner.sink)):
            raise DestinationRefused(
                f"{self._where} is a destination of {whose[0]}: {whose[1]} already; name another table, or unset its "
                f"properties {PIPELINE} and {SINK} where that is over, and delete its rows"
            )
        if table.format_version != 2:
            raise DestinationRefused(
                f"{self._where} has version {table.format_version} of Iceberg's format, and 2 is supported; name "
                "another table"
            )
        return table

    def _make(self) -> None:
        """Create the table if it is missing. An existing one must be empty or belong to this sink."""
        table = self._table() or self._created()
        if table is None or read_mark(table) is not None or PIPELINE in table.properties:
            return
        self._fit(_Once(table), self._owner.columns)
        if any(table.scan().plan_files()):
            raise DestinationRefused(
                f"{self._where} has rows already, and none is this pipeline's; name another table, or delete them"
            )

    def _created(self) -> Table | None:
        """Create the table, or return None if another process has just done so."""
        make_tables(self._catalog)
        schema = schema_of(self._owner.columns)
        spec = PartitionSpec(
            *(_partition(schema, part, number) for number, part in enumerate(self._declared.parts, 1000))
        )
        made = self._declared.name, schema
        properties = {PIPELINE: self._owner.pipeline, SINK: self._owner.sink, "format-version": "2"}
        properties[TableProperties.METADATA_DELETE_AFTER_COMMIT_ENABLED] = "true"
        try:
            try:
                return self._catalog.create_table(*made, partition_spec=spec, properties=properties)
            except NoSuchNamespaceError:
                try:
                    self._catalog.create_namespace(self._declared.name.rpartition(".")[0])
                except (NamespaceAlreadyExistsError, IntegrityError):
                    pass
                return self._catalog.create_table(*made, partition_spec=spec, properties=properties)
        except TableAlreadyExistsError:
            return None

    def _write(self, at: Mark | None, to: Mark, content: Content | None, gone: Gone | None) -> bool:
        """Add the rows, apply the deletion and move the marker. Returns False if the marker is not `at`."""
        files: DataFiles | None = None
        for _ in range(_TRIES):
            table = self._table()
            if (None if table is None else read_mark(table)) != at or table is None:
                return False
            step = _Once(table)
            if content is not None:
                schema = self._fit(step, content.columns)
                if files is None:
                    files = DataFiles(table.io, step.table_metadata, self._where)
                    self._fill(files, content, schema, gone)
                elif _layout(files.metadata) != _layout(step.table_metadata):
                    break
                content.end_trial()
            self._stage(step, to, content, files, gone)
            try:
                step.once()
            except CommitFailedException:
                # Compare the marker again, which the library's own retry would not do.
                continue
            return True
        raise DestinationUnreachable(
            f"{self._where}: somebody else has changed the table meanwhile; the step is tried again"
        )

    def _fill(self, files: DataFiles, content: Content, schema: Schema, gone: Gone | None) -> None:
        columns, into = content.columns, parquet_schema(schema)
        # Close explicitly, or a retained traceback would keep the cursor open.
        with closing(arrow_rows(content, columns, self._where)) as rows:
            batches = (as_written(batch, columns, into, self._where) for batch in rows)
            files.write(gone.living(batches) if isinstance(gone, OfKeys) else batches, schema)

    def _stage(
        self,
        step: _Once,
        to: Mark,
        content: Content | None,
        files: DataFiles | None,
        gone: Gone | None,
    ) -> None:
        mine = {PIPELINE: self._owner.pipeline, SINK: self._owner.sink}
        said = {**mine, STEP: str(to.step), TOKEN: str(to.token)}
        summary = {**said, "ratchet.txid": str(content.until)} if content else said
        added = files.done if files else []
        dropped = []
        if files is not None and gone is not None:
            rewritten = DataFiles(files.io, step.table_metadata, self._where)
            dropped = rewritten.without_rows(gone)
            added = [*added, *rewritten.done]
        step.set_properties(said | rollback_evidence(step._table, added, dropped))
        # Streaming readers accept only append snapshots.
        snapshot = new_snapshot(step, summary, overwrites=bool(dropped))
        if gone is not None and dropped:
            snapshot.delete_by_predicate(gone.filter)
        for file in dropped:
            snapshot.delete_data_file(file)
        for file in added:
            snapshot.append_data_file(file)
        snapshot.commit()

    def _fit(self, step: _Once, columns: Sequence[Column]) -> Schema:
        """Check the types of existing columns, add missing ones, and return the schema to write."""
        held, renamed = step.table_metadata.schema(), dict(self._owner.renamed)
        spelt = {field.name.casefold(): field for field in held.fields}
        written, new = {}, []
        for column, field in zip(columns, schema_of(columns).fields, strict=True):
            name = field.name
            written[name] = column.nullable
            found = spelt.get(name.casefold())
            if found is None:
                if renamed.get(name) in held.column_names:
                    raise DestinationRefused(
                        f"{self._where} has no column {name}, which was {renamed[name]}; rename it there too"
                    )
                new.append(field)
            elif found.name != name:
                raise DestinationRefused(
                    f"{self._where} has a column {found.name}, and {name} differs from it only in case; rename it there"
                )
            elif not is_alike(found.field_type, field.field_type):
                raise DestinationRefused(
                    f"{self._where}: column {name} is {found.field_type}, and is written as {field.field_type}; alter "
                    "it there, or rename it there, and a new one is added"
                )
        for field in held.fields:
            if field.required and written.get(field.name, True):
                raise DestinationRefused(
                    f"{self._where}: column {field.name} is required there, and rows may lack it; make it optional"
                )
        if new:
            with step.update_schema() as update:
                for field in new:
                    update.add_column(field.name, field.field_type)
        return written_schema(step.table_metadata.schema(), columns)

    @property
    def _where(self) -> str:
        return f"{self._owner}: {self._declared.address}"

    def _told(self) -> AbstractContextManager[None]:
        return _told(self._where, self._owner)


class _Once(Transaction):
    """A transaction that is never rebased onto concurrent commits."""

    def once(self) -> None:
        """Commit, or raise CommitFailedException if the table has changed."""
        self._table._do_commit(
            self._updates, (*self._requirements, AssertTableUUID(uuid=self._table.metadata.table_uuid))
        )


@contextmanager
def _told(where: str, owner: Owner) -> Iterator[None]:
    try:
        yield
    except RatchetError:
        raise
    except Exception as error:
        # The library also raises plain exceptions, which must not hold up other destinations.
        refused = isinstance(error, BadRequestError | ForbiddenError | OAuthError | UnauthorizedError)
        passes = (
            isinstance(error, OSError | RESTError | OperationalError | InterfaceError | NoSuchTableError)
            and not refused
        )
        # The original message may quote a value.
        said = type(error).__name__ if owner.private else " ".join(str(error).split())
        if passes:
            raise no_answer(where, said) from error
        raise no_entry(where, said, owner, where.removeprefix(f"{owner}: ")) from error


def _layout(metadata: TableMetadata) -> tuple[object, ...]:
    """Return the metadata that already written files depend on."""
    return metadata.table_uuid, metadata.schema(), metadata.spec()


def _partition(schema: Schema, part: Part, number: int) -> PartitionField:
    said = part.transform if part.size is None else f"{part.transform}[{part.size}]"
    source = schema.find_field(part.column).field_id
    return PartitionField(source_id=source, field_id=number, transform=parse_transform(said), name=part.name)
