"""Durable files in a directory or an object store."""

from __future__ import annotations

import io
import os
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from secrets import token_hex
from tempfile import TemporaryFile
from typing import IO, TYPE_CHECKING, Any, TypeVar, cast

from ratchet.destinations.storage.store import ObjectStore

if TYPE_CHECKING:
    from obstore import ReadableFile
    from obstore.store import AzureStore, GCSStore, S3Store

T = TypeVar("T")
R = TypeVar("R")
REQUESTS = 16
"""The number of concurrent requests to an object store."""


class Volume(ABC):
    """A location whose files are named by relative paths. It can be pickled."""

    @property
    def is_remote(self) -> bool:
        """Whether each operation is a network request."""
        return True

    @abstractmethod
    def create(self, path: str) -> IO[bytes]:
        """Start a new file, which must be passed to `complete`."""

    @abstractmethod
    def complete(self, path: str, file: IO[bytes]) -> None:
        """Close a new file and make it durable."""

    @abstractmethod
    def open(self, path: str) -> IO[bytes]:
        """Open a file for reading and seeking. Raises FileNotFoundError."""

    @abstractmethod
    def size(self, path: str) -> int | None:
        """Return a file's size in bytes, or None if it does not exist."""

    @abstractmethod
    def remove(self, paths: Sequence[str]) -> None:
        """Delete those of the files that exist."""

    def is_mounted(self) -> bool:
        """Whether this machine sees the location, which exists once the destination has been started."""
        return True

    def put(self, path: str, content: bytes) -> None:
        """Write a new file durably."""
        with self.create(path) as file:
            file.write(content)
            self.complete(path, file)

    def get(self, path: str) -> bytes | None:
        """Return a file's content, or None if it does not exist."""
        with suppress(FileNotFoundError), self.open(path) as file:
            return bytes(file.read())
        return None


@dataclass(frozen=True)
class Directory(Volume):
    """A directory on a local or shared disk."""

    root: Path

    @property
    def is_remote(self) -> bool:
        return False

    def is_mounted(self) -> bool:
        return self.root.is_dir()

    def create(self, path: str) -> IO[bytes]:
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        return (self.root / path).open("xb")

    def complete(self, path: str, file: IO[bytes]) -> None:
        file.flush()
        os.fsync(file.fileno())
        file.close()
        for parent in Path(path).parents:
            sync(self.root / parent)

    def open(self, path: str) -> IO[bytes]:
        return (self.root / path).open("rb")

    def size(self, path: str) -> int | None:
        try:
            return (self.root / path).stat().st_size
        except FileNotFoundError:
            return None

    def remove(self, paths: Sequence[str]) -> None:
        for path in paths:
            (self.root / path).unlink(missing_ok=True)

    def put_if_absent(self, path: str, content: bytes) -> bool:
        """Write a file atomically and durably. Return False if it exists."""
        temporary = str(Path(path).with_name(f".{token_hex(16)}.tmp"))
        try:
            self.put(temporary, content)
            os.link(self.root / temporary, self.root / path)
        except FileExistsError:
            return False
        finally:
            self.remove([temporary])
        sync((self.root / path).parent)
        return True

    def copy(self, source: str, target: str) -> None:
        """Copy an immutable file durably, as a hard link where that is permitted."""
        (self.root / target).parent.mkdir(parents=True, exist_ok=True)
        try:
            # A link shares the modification time, by which cleanups tell new files from orphans.
            os.utime(self.root / source)
            os.link(self.root / source, self.root / target)
        except OSError:
            shutil.copyfile(self.root / source, self.root / target)
        for each in (target, *Path(target).parents):
            sync(self.root / each)


@dataclass(frozen=True)
class Bucket(Volume):
    """A prefix in an object store. Methods raise obstore's errors."""

    store: ObjectStore

    @cached_property
    def client(self) -> S3Store | AzureStore | GCSStore:
        return self.store.connected()

    def __getstate__(self) -> dict[str, Any]:
        return {"store": self.store}

    def create(self, path: str) -> IO[bytes]:
        # Spooled to disk, so that many open files take little memory and a killed task leaves no partial upload.
        return TemporaryFile()

    def complete(self, path: str, file: IO[bytes]) -> None:
        with file:
            file.seek(0)
            self.client.put(path, file, max_concurrency=4)

    def put(self, path: str, content: bytes) -> None:
        self.client.put(path, content)

    def open(self, path: str) -> IO[bytes]:
        import obstore

        return cast("IO[bytes]", _Reader(obstore.open_reader(self.client, path)))

    def get(self, path: str) -> bytes | None:
        try:
            return bytes(self.client.get(path).bytes())
        except FileNotFoundError:
            return None

    def size(self, path: str) -> int | None:
        try:
            return self.client.head(path)["size"]
        except FileNotFoundError:
            return None

    def remove(self, paths: Sequence[str]) -> None:
        if self.store.location.scheme != "s3":
            # These stores report a missing object as an error, which would end a bulk deletion early.
            concurrently(self._remove_one, paths, self)
        elif paths:
            self.client.delete(list(paths))

    def _remove_one(self, path: str) -> None:
        with suppress(FileNotFoundError):
            self.client.delete(path)

    def remove_folders(self, paths: Sequence[str]) -> None:
        """Try to delete emptied prefixes, which an Azure account with a hierarchical namespace keeps as directories."""
        from obstore.exceptions import BaseError

        if self.store.location.scheme == "abfss":
            with suppress(BaseError):
                self.remove(paths)

    def put_if_absent(self, path: str, content: bytes) -> bool:
        """Write an object. Return False if it exists, even as the result of a request whose response was lost."""
        from obstore.exceptions import AlreadyExistsError

        try:
            self.client.put(path, content, mode="create")
        except AlreadyExistsError:
            return False
        return True

    def copy(self, source: str, target: str) -> None:
        """Copy an object within the store."""
        if self.store.location.scheme == "abfss":
            # Azure may acknowledge a copy before it is complete.
            with self.create(target) as file:
                file.writelines(self.client.get(source))
                self.complete(target, file)
        else:
            self.client.copy(source, target)

    def below(self, prefix: str) -> list[str]:
        """Return the paths of all objects below a prefix."""
        return [entry["path"] for entry in self.client.list(prefix).collect()]

    def folders(self, prefix: str) -> list[str]:
        """Return the names of the prefixes directly below a prefix."""
        return [path.rpartition("/")[2] for path in self.client.list_with_delimiter(prefix)["common_prefixes"]]


class _Reader(io.RawIOBase):
    """Adapts obstore's reader to the file interface that Arrow needs."""

    def __init__(self, reader: ReadableFile):
        self._reader = reader

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        return self._reader.seek(offset, whence)

    def read(self, size: int = -1) -> bytes:
        return bytes(self._reader.read(size) if size >= 0 else self._reader.readall())


def volume_at(name: str, store: ObjectStore | None) -> Directory | Bucket:
    """Return the volume of a destination's name."""
    return Directory(Path(name)) if store is None else Bucket(store)


def concurrently(function: Callable[[T], R], items: Sequence[T], volume: Volume) -> list[R]:
    """Map a function that waits for the volume over the items."""
    if not volume.is_remote or len(items) < 2:
        return [function(item) for item in items]
    with ThreadPoolExecutor(REQUESTS) as pool:
        return list(pool.map(function, items))


def sync(path: Path) -> None:
    """Make a file, or a directory's entries, survive a machine crash."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
