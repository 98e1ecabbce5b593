"""Writes each change to a directory as a new version, in three steps.

1. Write and sync the rows in a hidden directory, or link there the files that Spark has staged.

2. Commit by hard-linking the next version's log record, which only one writer can do. The record lists the directories
to publish and to remove.

3. Remove and then publish those directories, with one rename each.

Any writer that finds an unfinished version completes it. Directory names are never reused, so a late writer finds
nothing to do.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path, PurePath
from secrets import token_hex

import pyarrow.parquet as pq

from ratchet.destinations.content import Change, Content, Puts
from ratchet.destinations.direct import Staged
from ratchet.destinations.files.base import LoggedFiles
from ratchet.destinations.files.config import LEVELS, FilesConfig
from ratchet.destinations.files.log import DATA_DIRECTORY, HIDDEN, STAGING, File, FileLog, Layout, Version
from ratchet.destinations.port import Mark, Owner, Presence, Undecided
from ratchet.destinations.storage.volume import Directory, sync
from ratchet.destinations.storage.writers import DataFile
from ratchet.sinks.staging import Attempt


class FilesClient(LoggedFiles):
    """A directory of data files and its log."""

    GONE = (
        "the directory does not exist here or has lost its log (check for an unmounted disk first, because a rebuild "
        "would write to the wrong location)"
    )

    _log: FileLog

    def __init__(self, config: FilesConfig, owner: Owner):
        self._root = Path(config.name)
        super().__init__(config, owner, Directory(self._root), FileLog(self._root))
        self._data, self._removed = self._root / DATA_DIRECTORY, self._root / HIDDEN / "removed"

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
                self._log.add(self._version(0, mark))

    def presence(self) -> Presence:
        with self._translating_errors():
            names, versions = {*_names(self._root), *_names(self._data)}, self._versions()
            if self._newest() is None:
                self._check_free(names - {DATA_DIRECTORY, *versions})
            return Presence.ROWS if versions else Presence.EMPTY

    def apply(self, at: Mark, to: Mark, change: Change | Puts) -> bool:
        assert isinstance(change, Change), "Files does not support keyed sinks"
        with self._translating_errors():
            newest = self._newest()
            if newest is None or newest.mark != at:
                return False
            self._publish(newest)
            layout = self._layout(change.fields)
            self._check_columns(newest.layout, layout)
            replaced = self._directories_of(change.txid) if change.replaces else ()
            return self._add(
                newest, to, layout.with_columns_of(newest.layout), partial(self._write, change), replaced, change.txid
            )

    def restart(self, at: Mark | None, to: Mark, content: Content | None) -> bool:
        with self._translating_errors():
            newest = self._newest()
            if (newest and newest.mark) != at:
                return False
            if newest is not None:
                self._publish(newest)
            if content is None:
                return self._log.add(self._version(self._next_number(newest), to, layout=newest and newest.layout))
            return self._add(
                newest, to, self._layout(content.fields), partial(self._write, content), tuple(self._versions()), None
            )

    def files(self) -> Iterator[File]:
        with self._translating_errors():
            for directory in sorted(self._versions(), key=_number_of):
                for file in self._files_of(directory):
                    path = f"{DATA_DIRECTORY}/{directory}/{file.path}"
                    # A replay or an operator may have removed files of an earlier version.
                    if (self._root / path).is_file():
                        yield file.model_copy(update={"path": path})

    def _files_of(self, version: str) -> Sequence[File]:
        """Return the files in a version's record. If the log was lost, Parquet files describe themselves."""
        try:
            return self._log.read(_number_of(version)).files
        except FileNotFoundError:
            if self._config.format != "parquet":
                raise
        directory = self._data / version
        return [
            File(path=str(path.relative_to(directory)), rows=pq.read_metadata(path).num_rows, bytes=path.stat().st_size)
            for path in sorted(directory.rglob("*.parquet"))
        ]

    def _commit(self, newest: Version, to: Mark, staged: Staged, layout: Layout | None, files: list[DataFile]) -> bool:
        replaced = self._directories_of(staged.txid) if staged.replaces else ()
        return self._add(newest, to, layout, partial(self._link, files), replaced, staged.txid)

    def _attempts(self) -> list[str]:
        return _names(self._root / STAGING)

    def _discard(self, attempts: list[Attempt]) -> None:
        # Published files are links, and stay.
        for attempt in attempts:
            _remove(self._root / STAGING / str(attempt))

    def _next_number(self, newest: Version | None) -> int:
        """Return a version number that no directory uses, even if the log has been lost."""
        if newest is not None:
            return newest.number + 1
        return max(map(_number_of, self._versions()), default=-1) + 1

    def _add(
        self,
        newest: Version | None,
        to: Mark,
        layout: Layout | None,
        fill: Callable[[Path], tuple[File, ...]],
        takes: tuple[str, ...],
        txid: int | None,
    ) -> bool:
        """Fill a new directory and commit its version. Returns False, changing nothing, if another writer won."""
        number = self._next_number(newest)
        directory = self._log.incoming / f"{number}-{token_hex(8)}"
        try:
            try:
                files = fill(directory)
                if files:
                    sync(directory.parent)
            except BaseException:
                _remove(directory)
                raise
            brings = directory.name if files else None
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
            _remove(directory)
        return committed

    def _write(self, content: Content, directory: Path) -> tuple[File, ...]:
        return self._write_content(Directory(directory), "", content)

    def _link(self, staged: list[DataFile], directory: Path) -> tuple[File, ...]:
        """Hard-link staged files, which stay in place for another attempt until their version is committed."""
        files: list[File] = []
        for number, file in enumerate(staged):
            _, *levels, _ = PurePath(file.path).relative_to(STAGING).parts
            path = PurePath(*levels, f"part-{number:05d}.parquet")
            (directory / path).parent.mkdir(parents=True, exist_ok=True)
            os.link(self._root / file.path, directory / path)
            files.append(File(path=str(path), rows=file.rows, bytes=file.bytes))
        for each, _, _ in os.walk(directory):
            sync(Path(each))
        return tuple(files)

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


def _number_of(directory: str) -> int:
    return int(directory.partition("=")[2])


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
