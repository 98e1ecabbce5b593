"""The commit log of a Files destination: one record per version, which only one writer can create."""

from __future__ import annotations

import errno
import os
import re
from abc import ABC, abstractmethod
from pathlib import Path
from secrets import token_hex

from pydantic import BaseModel, ConfigDict, ValidationError

from ratchet.destinations.files.config import LEVELS
from ratchet.destinations.port import Mark
from ratchet.destinations.storage.volume import sync

DATA_DIRECTORY, HIDDEN = "data", "_ratchet"
"""The subdirectories for readers and for internal use."""
OBJECTS = "objects"
"""The prefix of the data files in an object store."""
RECORDS, STAGING = f"{HIDDEN}/log", f"{HIDDEN}/staging"
_TXID = re.compile(rf"(?:^|/){LEVELS[1]}=(\d+)/")
_NO_LINKS = errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS
_RECORDS_PER_SHARD = 1_000
"""Records per directory, so that finding the newest does not list them all."""


class File(BaseModel):
    """A data file. Its path is relative to the version's directory or, in an object store, to the destination."""

    model_config = ConfigDict(frozen=True)
    path: str
    rows: int
    bytes: int


class Layout(BaseModel):
    """The properties that all files must share to be readable as one dataset."""

    model_config = ConfigDict(frozen=True)
    format: str
    partition_by: tuple[str, ...]
    columns: dict[str, str]
    """Maps column names to their declared types."""

    def with_columns_of(self, before: Layout | None) -> Layout:
        """Return this layout extended by the columns of earlier files."""
        return self if before is None else self.model_copy(update={"columns": before.columns | self.columns})


class Version(BaseModel):
    """A log record: the directories that one version publishes and removes."""

    model_config = ConfigDict(frozen=True)
    number: int
    pipeline: str
    sink: str
    step: int
    token: int
    txid: int | None = None
    """The transaction of its rows, or None for the first version and for a full reload."""
    revision: int = 0
    """The transaction's revision. It is recorded only in an object store."""
    layout: Layout | None = None
    """None until rows have been written."""
    brings: str | None = None
    """The directory in `incoming` to publish, or None if there are no files."""
    takes: tuple[str, ...] = ()
    """The directories to remove, relative to the data directory. In an object store, the files to remove."""
    files: tuple[File, ...] = ()

    @classmethod
    def from_json(cls, content: bytes, number: int, path: object) -> Version:
        """Parse the record of a version. Raises CorruptRecord, which names the path."""
        try:
            version = cls.model_validate_json(content)
        except ValidationError as error:
            raise CorruptRecord(f"{path} is not a valid version record") from error
        if version.number != number:
            raise CorruptRecord(f"{path} contains the record of version {version.number}")
        return version

    def to_json(self) -> bytes:
        return self.model_dump_json(indent=1).encode()

    @property
    def mark(self) -> Mark:
        return Mark(self.step, self.token)

    @property
    def directory(self) -> str:
        """The name under which its files are published."""
        return f"{LEVELS[0]}={self.number}"


class CorruptRecord(Exception):
    """A log record is corrupt."""


class HardLinksUnsupported(Exception):
    """The file system does not support hard links."""


class Log(ABC):
    """The records of a destination. Methods raise CorruptRecord and the errors of the storage."""

    @abstractmethod
    def newest(self) -> Version | None:
        """Return the latest record, if any."""

    @abstractmethod
    def add(self, version: Version) -> bool:
        """Create a version's record, or return False if its number is taken."""

    @abstractmethod
    def read(self, number: int) -> Version:
        """Return a version's record."""


class FileLog(Log):
    """Stores each record as an immutable file that is created atomically."""

    def __init__(self, root: Path):
        self._root, self._records = root, root / RECORDS
        self.incoming = root / HIDDEN / "incoming"

    def newest(self) -> Version | None:
        for shard in sorted(_numbered(self._records), reverse=True):
            numbers = _numbered(self._records / _name(shard))
            if numbers:
                return self.read(max(numbers))
        return None

    def add(self, version: Version) -> bool:
        """Write the record to a temporary file and hard-link it, which fails if the name exists."""
        self.incoming.mkdir(parents=True, exist_ok=True)
        path = self._root / record_path(version.number)
        path.parent.mkdir(parents=True, exist_ok=True)
        temporary = self.incoming / f"{version.number}-{token_hex(8)}"
        with temporary.open("xb") as file:
            file.write(version.to_json())
            file.flush()
            os.fsync(file.fileno())
        try:
            os.link(temporary, path)
        except FileExistsError:
            # A network file system retries after a lost response, and then finds its own link.
            if temporary.stat().st_nlink == 1:
                return False
        except OSError as error:
            if error.errno in _NO_LINKS:
                raise HardLinksUnsupported(error.strerror) from error
            raise
        finally:
            temporary.unlink(missing_ok=True)
        for directory in (path.parent, self._records):
            sync(directory)
        return True

    def read(self, number: int) -> Version:
        path = self._root / record_path(number)
        return Version.from_json(path.read_bytes(), number, path)


def record_path(number: int) -> str:
    """Return the path of a version's record in its destination."""
    return f"{RECORDS}/{_name(number // _RECORDS_PER_SHARD)}/{_name(number)}"


def object_directory(writer: str) -> str:
    """Return the prefix of one writer's data files in an object store."""
    return f"{OBJECTS}/ratchet_writer={writer}"


def txid_of(path: str) -> int:
    """Return the transaction whose rows a data file holds."""
    level = _TXID.search(path)
    assert level is not None, "every data file is in its transaction's directory"
    return int(level[1])


def _name(number: int) -> str:
    return f"{number:010d}"


def _numbered(directory: Path) -> list[int]:
    """List the numeric names in a directory, treating a missing one as empty."""
    try:
        names = os.listdir(directory)
    except FileNotFoundError:
        return []
    return [int(name) for name in names if name.isdigit()]
