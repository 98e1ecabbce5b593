"""Manifests: the list of data files that one attempt wrote, stored beside them.

Paths and statistics contain values, so the ledger holds only a manifest's name and SHA-256.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from hashlib import sha256

import msgspec

from ratchet.destinations.direct import Staged
from ratchet.destinations.storage.volume import Volume, concurrently
from ratchet.destinations.storage.writers import DataFile
from ratchet.errors import StagedFilesUnusable
from ratchet.ledger.work import counted
from ratchet.logs import get_logger

MANY_FILES, SMALL_BYTES = 32, 8 << 20
"""A commit warns if it publishes at least this many files, of less than this average size."""


class TableLayout(msgspec.Struct, frozen=True):
    """The properties of a table on which its data files depend."""

    table: str
    """An identifier that changes if the table is created again."""
    partitioning: tuple[str, ...]
    columns: dict[str, str]
    """The type of each column, by the name or id through which readers find it in a file."""
    required: frozenset[str] = frozenset()
    """The columns without nulls."""

    def restricted(self, nullable: Mapping[str, bool]) -> TableLayout:
        """Return the layout of files that have only the given columns."""
        columns = {key: self.columns[key] for key in nullable}
        required = frozenset(key for key, may_be_null in nullable.items() if not may_be_null)
        return TableLayout(self.table, self.partitioning, columns, required)

    def misfit(self, current: TableLayout) -> str | None:
        """Return the reason why files of this layout cannot be added to the table, or None."""
        if self.table != current.table:
            return "the table was replaced"
        if self.partitioning != current.partitioning:
            return "the table's partitioning was changed"
        if any(current.columns.get(key) != kind for key, kind in self.columns.items()):
            return "a column was dropped or changed"
        return "a column was made required" if current.required - self.required else None


class Manifest(msgspec.Struct, frozen=True):
    """The files of one attempt."""

    layout: TableLayout
    files: tuple[DataFile, ...]


def save(volume: Volume, name: str, manifest: Manifest) -> str:
    """Store a manifest durably, and return its reference."""
    content = msgspec.json.encode(manifest)
    volume.put(name, content)
    return f"{name}#{sha256(content).hexdigest()}"


def name_of(reference: str) -> str:
    """Return the path of a manifest in its volume."""
    return reference.rpartition("#")[0]


def load(volume: Volume, staged: Staged, where: str, current: TableLayout | None = None) -> list[Manifest]:
    """Read the manifests, and check that their files are complete and fit the `current` layout.

    Raises:
        StagedFilesUnusable: They are not, or do not. The message names no data file, whose path may contain values.
    """

    def unusable(problem: str) -> StagedFilesUnusable:
        return StagedFilesUnusable(f"{where}: {problem} after Spark wrote the files of transaction {staged.txid}")

    def read(reference: str) -> Manifest:
        name, content = name_of(reference), volume.get(name_of(reference))
        if content is None or not reference.endswith(f"#{sha256(content).hexdigest()}"):
            raise unusable(f"manifest {name} was {'deleted' if content is None else 'changed'}")
        return msgspec.json.decode(content, type=Manifest)

    manifests = concurrently(read, staged.manifests, volume)
    for manifest in manifests:
        if misfit := current and manifest.layout.misfit(current):
            raise unusable(misfit)
    files = files_of(manifests)
    for file, size in zip(files, concurrently(volume.size, [file.path for file in files], volume), strict=True):
        if size != file.bytes:
            raise unusable(f"a data file was {'deleted' if size is None else 'changed'}")
    if (rows := sum(file.rows for file in files)) != staged.rows:
        raise StagedFilesUnusable(
            f"{where}: the manifests list {counted(rows, 'row')}, but the ledger records {staged.rows:,}"
        )
    return manifests


def files_of(manifests: Sequence[Manifest]) -> list[DataFile]:
    """Return the data files of all manifests."""
    return [file for manifest in manifests for file in manifest.files]


def after_publishing(volume: Volume, staged: Staged, files: Sequence[DataFile], where: str) -> None:
    """Delete the manifests of a published commit. If that is not permitted, the owner's cleanup removes them."""
    with suppress(Exception):
        volume.remove([name_of(reference) for reference in staged.manifests])
    warn_of_small_files(files, where)


def warn_of_small_files(files: Sequence[DataFile], where: str) -> None:
    """Log advice if a commit has published many small files."""
    if len(files) >= MANY_FILES and (average := sum(file.bytes for file in files) // len(files)) < SMALL_BYTES:
        get_logger().warning(
            f"{where}: this commit added {len(files):,} files of {average:,} bytes on average. Use fewer partitions or "
            "larger transactions, for example with Arrivals(min_records=…), and compact the table regularly."
        )
