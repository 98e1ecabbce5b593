"""Writes each change to a directory as a new version, in three steps.

1. Write and sync the rows in a hidden directory.

2. Commit by hard-linking the next version's log record, which only one writer can do. The record lists the directories
to publish and to remove.

3. Remove and then publish those directories, with one rename each.

Any writer that finds an unfinished version completes it. Directory names are never reused, so a late writer finds
nothing to do.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path, PurePath
from secrets import token_hex

from ratchet.destinations.content import Change, Content, Puts
from ratchet.destinations.files import rows as file_rows
from ratchet.destinations.files.config import LEVELS, FilesConfig
from ratchet.destinations.files.log import (
    DATA_DIRECTORY,
    HIDDEN,
    CorruptRecord,
    File,
    FileLog,
    HardLinksUnsupported,
    Layout,
    Version,
    sync,
)
from ratchet.destinations.files.writers import Writers
from ratchet.destinations.port import Mark, Outside, Owner, Undecided, no_answer
from ratchet.errors import DestinationRefused, RatchetError

_REMEDY = "Run `ratchet detach` and use another directory, or run `ratchet attach --anew` to rewrite all files."


class FilesClient(Outside):
    """A directory of data files and its log."""

    GONE = (
        "the directory does not exist here or has lost its log (check for an unmounted disk first, because a rebuild "
        "would write to the wrong location)"
    )

    def __init__(self, config: FilesConfig, owner: Owner):
        self._config, self._owner = config, owner
        self._root = Path(config.name)
        self._log = FileLog(self._root)
        self._data, self._removed = self._root / DATA_DIRECTORY, self._root / HIDDEN / "removed"

    def mark(self) -> Mark | None:
        with self._translating_errors():
            newest = self._newest()
            if newest is None:
                return None
            self._publish(newest)
            return newest.mark

    def look(self) -> Mark | None:
        with self._translating_errors():
            newest = self._newest()
            if newest is None:
                return None
            if any(path.exists() for path in self._pending_moves(newest)):
                raise Undecided
            return newest.mark

    def start(self, mark: Mark) -> None:
        with self._translating_errors():
            if self._newest() is None:
                self._check_free(_names(self._root))
                self._log.add(self._version(0, mark))

    def apply(self, at: Mark, to: Mark, change: Change | Puts) -> bool:
        assert isinstance(change, Change), "Files does not support keyed sinks"
        with self._translating_errors():
            newest = self._newest()
            if newest is None or newest.mark != at:
                return False
            self._publish(newest)
            self._check_columns(newest.layout, change)
            replaced = self._directories_of(change.txid) if change.replaces else ()
            return self._add(newest, to, change, replaced, change.txid)

    def counted(self) -> Iterator[tuple[int, int]]:
        """Count from the log. A file that is missing or has the wrong size counts as empty."""
        with self._translating_errors():
            for directory in self._versions():
                version = self._log.read(int(directory.partition("=")[2]))
                for file in version.files:
                    txid = int(PurePath(file.path).parts[0].partition("=")[2])
                    yield txid, file.rows if _has_size(self._data / directory / file.path, file.bytes) else 0

    def restart(self, at: Mark | None, to: Mark, content: Content | None) -> bool:
        with self._translating_errors():
            newest = self._newest()
            if (newest and newest.mark) != at:
                return False
            if newest is None:
                self._check_free({*_names(self._root), *_names(self._data)} - {DATA_DIRECTORY, *self._versions()})
            else:
                self._publish(newest)
            if content is None:
                return self._log.add(self._version(self._next_number(newest), to, layout=newest and newest.layout))
            return self._add(newest, to, content, tuple(self._versions()), None)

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
        try:
            newest = self._log.newest()
        except CorruptRecord as error:
            raise DestinationRefused(
                f"{self._where}: {error}. Restore it from a backup, or move the directory away and run `ratchet attach "
                "--anew`."
            ) from error
        if newest is not None and (newest.pipeline, newest.sink) != (self._owner.pipeline, self._owner.sink):
            raise DestinationRefused(
                f"{self._where} is already a destination of {newest.pipeline}: {newest.sink}. Use another directory, "
                "or move this one away if that sink no longer uses it."
            )
        return newest

    def _version(self, number: int, to: Mark, **more: object) -> Version:
        ownership = {"pipeline": self._owner.pipeline, "sink": self._owner.sink, "step": to.step, "token": to.token}
        return Version.model_validate({"number": number, **ownership, **more})

    def _next_number(self, newest: Version | None) -> int:
        """Return a version number that no directory uses, even if the log has been lost."""
        if newest is not None:
            return newest.number + 1
        return max((int(name.partition("=")[2]) for name in self._versions()), default=-1) + 1

    def _add(
        self, newest: Version | None, to: Mark, content: Content, takes: tuple[str, ...], txid: int | None
    ) -> bool:
        """Write the rows and commit their version. Returns False, changing nothing, if another writer won."""
        number, layout = self._next_number(newest), self._layout(content)
        if txid is not None and newest is not None and newest.layout is not None:
            layout = layout.with_columns_of(newest.layout)
        name = f"{number}-{token_hex(8)}"
        try:
            files = self._write(self._log.incoming / name, content)
            brings = name if files else None
            more = {"txid": txid, "layout": layout, "brings": brings, "takes": takes, "files": files}
            version = self._version(number, to, **more)
            # If this fails the files must stay, because the record may exist.
            committed = self._log.add(version)
        except OSError:
            if self._log.newest() == newest:
                raise
            # The writer that won has removed the unfinished files.
            return False
        if committed:
            self._publish(version)
            self._clean_up(version)
        else:
            _remove(self._log.incoming / name)
        return committed

    def _write(self, directory: Path, content: Content) -> tuple[File, ...]:
        """Write the rows into a new directory, and remove it on failure."""
        file_format, by = self._config.format, self._config.partition_by
        header = file_rows.header_of(content.fields, by) if file_format == "csv" else b""
        writers = Writers(directory, file_format, header)
        try:
            with closing(file_rows.rows_of(content, self._config, self._where)) as rows:
                for path, batch in rows:
                    writers.write(path, batch)
            content.end_trial()
            files = writers.finish()
            if files:
                sync(directory.parent)
            return files
        except BaseException:
            writers.abandon()
            _remove(directory)
            raise

    def _layout(self, content: Content) -> Layout:
        columns = {column.name: str(column.type) for column in content.fields}
        return Layout(format=self._config.format, partition_by=self._config.partition_by, columns=columns)

    def _check_columns(self, before: Layout | None, content: Content) -> None:
        """Check that readers of the existing files can also read the new ones."""
        now = self._layout(content)
        if before is None:
            return
        if before.format != now.format:
            raise DestinationRefused(f"{self._where} contains {before.format} files, not {now.format}. {_REMEDY}")
        if before.partition_by != now.partition_by:
            partitionings = [", ".join(layout.partition_by) or "nothing" for layout in (before, now)]
            raise DestinationRefused(
                f"{self._where} is partitioned by {partitionings[0]}, not by {partitionings[1]}. {_REMEDY}"
            )
        renamed, by_folded_name = dict(self._owner.renamed), {name.casefold(): name for name in before.columns}
        for name, kind in now.columns.items():
            existing_name = by_folded_name.get(name.casefold())
            if existing_name is None and renamed.get(name) in before.columns:
                raise DestinationRefused(
                    f"{self._where} has no column {name} (renamed from {renamed[name]}). {_REMEDY}"
                )
            if existing_name is not None and existing_name != name:
                raise DestinationRefused(
                    f"{self._where} has a column {existing_name}, which differs from {name} only in case. {_REMEDY}"
                )
            if existing_name is not None and before.columns[name] != kind:
                raise DestinationRefused(
                    f"{self._where}: column {name} is {before.columns[name]}, but the sink writes {kind}. {_REMEDY}"
                )

    def _versions(self) -> list[str]:
        level = f"{LEVELS[0]}="
        return [name for name in _names(self._data) if name.startswith(level) and name.removeprefix(level).isdigit()]

    def _directories_of(self, txid: int) -> tuple[str, ...]:
        paths = (f"{version}/{LEVELS[1]}={txid}" for version in self._versions())
        return tuple(path for path in paths if (self._data / path).is_dir())

    def _pending_moves(self, version: Version) -> Iterator[Path]:
        """Yield the directories to remove and then the one to publish. Each exists until it has been moved."""
        yield from (self._data / path for path in version.takes)
        if version.brings is not None:
            yield self._log.incoming / version.brings

    def _publish(self, version: Version) -> None:
        """Finish a version's renames, in an order that never shows a row twice."""
        removed = self._removed / str(version.number)
        for number, path in enumerate(self._pending_moves(version)):
            if path.exists():
                is_incoming = path.parent == self._log.incoming
                to = self._data / version.directory if is_incoming else removed / str(number)
                to.parent.mkdir(parents=True, exist_ok=True)
                _rename(path, to)
                sync(self._data)

    def _clean_up(self, newest: Version) -> None:
        """Delete hidden files up to this version. A writer that still uses them has already lost."""
        for directory in (self._removed, self._log.incoming):
            with suppress(OSError):
                for name in os.listdir(directory):
                    number = name.partition("-")[0]
                    # Network file systems create entries of their own.
                    if number.isdigit() and int(number) <= newest.number:
                        _remove(directory / name)
        for version in {path.partition("/")[0] for path in newest.takes}:
            # A version is empty once all its transactions have been revised.
            with suppress(OSError):
                (self._data / version).rmdir()

    @property
    def _where(self) -> str:
        return f"{self._owner}: {self._config.address}"

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except (RatchetError, Undecided):
            raise
        except HardLinksUnsupported as error:
            raise DestinationRefused(
                f"{self._where}: the file system does not support hard links ({error}), which are needed to detect "
                "concurrent writers. Use a directory on another file system."
            ) from error
        except OSError as error:
            raise no_answer(self._where, str(error.strerror or error)) from error


def _has_size(path: Path, size: int) -> bool:
    """Whether the file exists with this size in bytes."""
    try:
        return path.stat().st_size == size
    except FileNotFoundError:
        return False


def _names(directory: Path) -> list[str]:
    """List a directory, treating a missing one as empty."""
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        return []


def _rename(path: Path, to: Path) -> None:
    try:
        path.rename(to)
    except FileNotFoundError:
        # Another writer may have renamed it already.
        if path.exists():
            raise


def _remove(path: Path) -> None:
    """Remove a file or directory, ignoring errors."""
    if path.is_dir():
        shutil.rmtree(path, ignore_errors=True)
    else:
        with suppress(OSError):
            path.unlink()
