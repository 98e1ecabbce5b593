"""What a Files destination does in the same way on a disk and in an object store."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, contextmanager
from typing import ClassVar

from ratchet.destinations import manifests
from ratchet.destinations.content import Content
from ratchet.destinations.direct import Epochs, Publisher, Staged
from ratchet.destinations.files import rows as file_rows
from ratchet.destinations.files.config import FilesConfig
from ratchet.destinations.files.log import CorruptRecord, File, HardLinksUnsupported, Layout, Log, Version, txid_of
from ratchet.destinations.files.staging import FilesStaging
from ratchet.destinations.manifests import TableLayout
from ratchet.destinations.port import Mark, Owner, Undecided, no_answer, no_entry
from ratchet.destinations.reader import Reader
from ratchet.destinations.storage.errors import is_transient, redact, summarize
from ratchet.destinations.storage.volume import Volume, concurrently
from ratchet.destinations.storage.writers import DataFile, LinesFile, OpenFile, ParquetFile, Writers
from ratchet.errors import DestinationRefused, RatchetError
from ratchet.sinks.staging import Attempt, Staging
from ratchet.spec.columns import Column


class LoggedFiles(Publisher, ABC):
    """Data files and the log whose records commit them."""

    MAX_AGE: ClassVar = None
    RECORDS_OWNER = True

    def __init__(self, config: FilesConfig, owner: Owner, volume: Volume, log: Log):
        self._config, self._owner, self._volume, self._log = config, owner, volume, log

    @abstractmethod
    def files(self) -> Iterator[File]:
        """Yield the committed data files, with paths relative to the destination."""

    @abstractmethod
    def _publish(self, version: Version) -> None:
        """Finish what a version's writer does after creating its record. This can be repeated."""

    @abstractmethod
    def _commit(self, newest: Version, to: Mark, staged: Staged, layout: Layout | None, files: list[DataFile]) -> bool:
        """Add staged files as the version after `newest`. Return False if another writer has added that version."""

    @abstractmethod
    def _attempts(self) -> list[str]:
        """List the staging directories."""

    @abstractmethod
    def _discard(self, attempts: list[Attempt]) -> None:
        """Delete the attempts' staging directories and their files that are not committed."""

    def mark(self) -> Mark | None:
        with self._translating_errors():
            newest = self._newest()
            if newest is None:
                return None
            self._publish(newest)
            return newest.mark

    def counted(self) -> Iterator[tuple[int, int]]:
        """Count from the log. A file that is missing or has the wrong size counts as empty."""
        with self._translating_errors():
            files = list(self.files())
            sizes = concurrently(self._volume.size, [file.path for file in files], self._volume)
            for file, size in zip(files, sizes, strict=True):
                yield txid_of(file.path), file.rows if size == file.bytes else 0

    @contextmanager
    def open_reader(self) -> Generator[tuple[Mark | None, Reader] | None]:
        from ratchet.destinations.files.reader import FilesReader

        with self._translating_errors():
            newest, reader = self._newest(), FilesReader(self._config, self._volume, self.files())
        yield newest and newest.mark, reader

    def check_columns(self) -> None:
        with self._translating_errors():
            newest = self._newest()
        self._check_columns(newest and newest.layout, self._layout(self._owner.fields))

    def staging(self) -> Staging:
        self.check_columns()
        layout = self._layout(self._owner.fields)
        written = TableLayout(layout.format, layout.partition_by, layout.columns)
        return FilesStaging(self._owner, self._config.address, self._volume, written)

    def check(self, staged: Staged) -> None:
        with self._translating_errors():
            self._checked_files(self._newest(), staged)

    def publish(self, at: Mark, to: Mark, staged: Staged) -> bool:
        with self._translating_errors():
            newest = self._newest()
            if newest is None or newest.mark != at:
                return False
            self._publish(newest)
            layout, files = self._checked_files(newest, staged)
            if not self._commit(newest, to, staged, layout, files):
                return False
        manifests.warn_of_small_files(files, self._where)
        return True

    def sweep(self, finished: Callable[[Epochs], Epochs]) -> int:
        with self._translating_errors():
            attempts = [attempt for name in self._attempts() if (attempt := Attempt.parse(name))]
            epochs = finished({(attempt.txid, attempt.epoch) for attempt in attempts}) if attempts else ()
            obsolete = [attempt for attempt in attempts if (attempt.txid, attempt.epoch) in epochs]
            self._discard(obsolete)
            return len(obsolete)

    def _checked_files(self, newest: Version | None, staged: Staged) -> tuple[Layout | None, list[DataFile]]:
        """Return the layout of the version that would add the staged files, and those files."""
        loaded, layout = manifests.load(self._volume, staged, self._where), newest and newest.layout
        for written in (manifest.layout for manifest in loaded):
            new = Layout(format=written.table, partition_by=written.partitioning, columns=written.columns)
            self._check_columns(layout, new)
            layout = new.with_columns_of(layout)
        return layout, manifests.files_of(loaded)

    def _write_content(self, volume: Volume, directory: str, content: Content) -> tuple[File, ...]:
        """Write the rows below a directory of the volume, and return the files with paths relative to the volume."""
        file_format = self._config.format
        header = file_rows.header_of(content.fields, self._config.partition_by) if file_format == "csv" else b""

        def open_file(partition: str, number: int) -> OpenFile:
            path = f"{directory}/{partition}/part-{number:05d}.{file_format}".lstrip("/")
            return ParquetFile(volume, path) if file_format == "parquet" else LinesFile(volume, path, header)

        writers = Writers(open_file)
        try:
            with closing(file_rows.rows_of(content, self._config, self._where)) as rows:
                for partition, batch in rows:
                    writers.write(partition, batch)
            content.end_trial()
            return tuple(File(path=file.path, rows=file.rows, bytes=file.bytes) for file in writers.finish())
        finally:
            writers.abandon()

    def _layout(self, fields: Iterable[Column]) -> Layout:
        columns = {column.name: str(column.type) for column in fields}
        return Layout(format=self._config.format, partition_by=self._config.partition_by, columns=columns)

    def _check_free(self, names: Iterable[str]) -> None:
        """Raise DestinationRefused if any of the names is visible to readers."""
        visible = [name for name in names if not name.startswith(("_", "."))]
        if visible:
            raise DestinationRefused(
                f"{self._where} already contains {visible[0]} and does not belong to this pipeline. Use another "
                "directory, or move its contents away."
            )

    def _newest(self) -> Version | None:
        """Return the latest version. Raises DestinationRefused if another sink owns the directory."""
        newest = self._log.newest()
        if newest is not None and (newest.pipeline, newest.sink) != (self._owner.pipeline, self._owner.sink):
            raise DestinationRefused(
                f"{self._where} is already a destination of {newest.pipeline}: {newest.sink}. Use another directory, "
                "or move this one away if that sink no longer uses it."
            )
        return newest

    def _version(self, number: int, to: Mark, **more: object) -> Version:
        ownership = {"pipeline": self._owner.pipeline, "sink": self._owner.sink, "step": to.step, "token": to.token}
        return Version.model_validate({"number": number, **ownership, **more})

    def _check_columns(self, before: Layout | None, now: Layout) -> None:
        """Check that readers of the existing files can also read the new ones."""
        if before is None:
            return
        remedy = self._owner.remedy(
            "Run `ratchet detach` and use another directory, or run `ratchet attach --anew` to rewrite all files."
        )
        if before.format != now.format:
            raise DestinationRefused(f"{self._where} contains {before.format} files, not {now.format}. {remedy}")
        if before.partition_by != now.partition_by:
            partitionings = [", ".join(layout.partition_by) or "nothing" for layout in (before, now)]
            raise DestinationRefused(
                f"{self._where} is partitioned by {partitionings[0]}, not by {partitionings[1]}. {remedy}"
            )
        renamed, by_folded_name = dict(self._owner.renamed), {name.casefold(): name for name in before.columns}
        for name, kind in now.columns.items():
            existing_name = by_folded_name.get(name.casefold())
            if existing_name is None and renamed.get(name) in before.columns:
                raise DestinationRefused(f"{self._where} has no column {name} (renamed from {renamed[name]}). {remedy}")
            if existing_name is not None and existing_name != name:
                raise DestinationRefused(
                    f"{self._where} has a column {existing_name}, which differs from {name} only in case. {remedy}"
                )
            if existing_name is not None and before.columns[name] != kind:
                raise DestinationRefused(
                    f"{self._where}: column {name} is {before.columns[name]}, but the sink writes {kind}. {remedy}"
                )

    @property
    def _where(self) -> str:
        return f"{self._owner}: {self._config.address}"

    @contextmanager
    def _translating_errors(self) -> Generator[None]:
        try:
            yield
        except (RatchetError, Undecided) as error:
            redact(error)
            raise
        except HardLinksUnsupported as error:
            raise DestinationRefused(
                f"{self._where}: the file system does not support hard links ({error}), which are needed to detect "
                "concurrent writers. Use a directory on another file system."
            ) from error
        except CorruptRecord as error:
            remedy = "" if self._owner.direct else ", or move the directory away and run `ratchet attach --anew`"
            redact(error)
            raise DestinationRefused(f"{self._where}: {error}. Restore it from a backup{remedy}.") from error
        except Exception as error:
            # obstore's errors have no common base class.
            redact(error)
            reason = getattr(error, "strerror", None) or summarize(error, self._owner.private)
            if is_transient(error):
                raise no_answer(self._where, reason) from error
            raise no_entry(self._where, reason, self._owner, self._config.address) from error
