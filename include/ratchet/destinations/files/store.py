"""A Files destination in an object store, where the creation of a log record is the commit.

Objects cannot be renamed, so each writer puts its files at their final keys, below a prefix of its own. The committed
files are those that the records add and do not remove; a listing can also show others.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from secrets import token_hex

from obstore.exceptions import AlreadyExistsError

from ratchet.destinations.content import Change, Content, Puts
from ratchet.destinations.direct import Staged
from ratchet.destinations.files.base import LoggedFiles
from ratchet.destinations.files.config import FilesConfig
from ratchet.destinations.files.log import (
    RECORDS,
    STAGING,
    File,
    Layout,
    Log,
    Version,
    object_directory,
    record_path,
    txid_of,
)
from ratchet.destinations.manifests import name_of
from ratchet.destinations.port import Mark, Owner, Presence
from ratchet.destinations.storage.store import ObjectStore
from ratchet.destinations.storage.volume import REQUESTS, Bucket, concurrently
from ratchet.destinations.storage.writers import DataFile
from ratchet.sinks.staging import Attempt


class StoreLog(Log):
    """Stores each record as an object that is created by a conditional put."""

    def __init__(self, bucket: Bucket):
        self._bucket = bucket

    def newest(self) -> Version | None:
        shards = [name for name in self._bucket.folders(RECORDS) if name.isdigit()]
        names = [path.rpartition("/")[2] for path in self._bucket.below(f"{RECORDS}/{max(shards)}")] if shards else []
        numbers = [int(name) for name in names if name.isdigit()]
        return self.read(max(numbers)) if numbers else None

    def add(self, version: Version) -> bool:
        try:
            self._bucket.client.put(record_path(version.number), version.to_json(), mode="create")
        except AlreadyExistsError:
            # The client retries after a lost response, and then finds its own record.
            return self.read(version.number) == version
        return True

    def read(self, number: int) -> Version:
        path = record_path(number)
        return Version.from_json(self._bucket.get(path) or b"", number, f"{self._bucket.store.url}/{path}")

    def backwards(self, newest: Version) -> Iterator[Version]:
        """Yield the records from `newest` to the first."""
        yield newest
        for start in range(newest.number - 1, -1, -REQUESTS):
            yield from concurrently(self.read, range(start, max(start - REQUESTS, -1), -1), self._bucket)


class StoreFilesClient(LoggedFiles):
    """A prefix of an object store with data files and their log."""

    GONE = "the location has no log (check for a connection to the wrong store first)"
    _log: StoreLog

    def __init__(self, config: FilesConfig, owner: Owner, store: ObjectStore):
        self._store, self._bucket = store, Bucket(store)
        super().__init__(config, owner, self._bucket, StoreLog(self._bucket))

    def look(self) -> Mark | None:
        with self._translating_errors():
            newest = self._newest()
            return newest and newest.mark

    def start(self, mark: Mark) -> None:
        with self._translating_errors():
            if self._newest() is None:
                self._start(mark)

    def presence(self) -> Presence:
        with self._translating_errors():
            listing = self._bucket.client.list_with_delimiter()
            if self._newest() is not None:
                return Presence.ROWS
            self._check_free([*listing["common_prefixes"], *(entry["path"] for entry in listing["objects"])])
            return Presence.EMPTY

    def apply(self, at: Mark, to: Mark, change: Change | Puts) -> bool:
        assert isinstance(change, Change), "Files does not support keyed sinks"
        with self._translating_errors():
            newest = self._newest()
            if newest is None or newest.mark != at:
                return False
            layout = self._layout(change.fields)
            self._check_columns(newest.layout, layout)
            takes = self._paths(newest, change.txid) if change.replaces else ()
            details = {"txid": change.txid, "revision": change.revision, "takes": takes}
            return self._deliver(newest, to, change, layout=layout.with_columns_of(newest.layout), **details)

    def restart(self, at: Mark | None, to: Mark, content: Content | None) -> bool:
        with self._translating_errors():
            newest = self._newest()
            if (newest and newest.mark) != at:
                return False
            if newest is None:
                # The marker is moved only by the version that has the rows.
                self._start(to if content is None else Mark(0, 0))
                newest = self._newest()
                assert newest is not None
                if content is None or newest.mark != Mark(0, 0):
                    return newest.mark == to
            if content is None:
                # After a ledger restore, the operator deletes the files of transactions that it has forgotten.
                paths = self._paths(newest)
                sizes = concurrently(self._bucket.size, paths, self._bucket)
                deleted = tuple(path for path, size in zip(paths, sizes, strict=True) if size is None)
                return self._add(self._version(newest.number + 1, to, layout=newest.layout, takes=deleted))
            return self._deliver(newest, to, content, layout=self._layout(content.fields), takes=self._paths(newest))

    def files(self) -> Iterator[File]:
        with self._translating_errors():
            newest = self._newest()
            yield from reversed(list(_committed(self._log.backwards(newest)))) if newest else ()

    def _start(self, mark: Mark) -> None:
        if not self._store.supports_conditional_put():
            raise self._store.unconditional(self._where)
        if self._newest() is None:
            self._log.add(self._version(0, mark))

    def _deliver(self, newest: Version, to: Mark, content: Content, **details: object) -> bool:
        """Write rows from PostgreSQL under a name that has the number of their version, and commit it."""
        number = newest.number + 1
        name = f"v{number}-{token_hex(8)}"
        self._bucket.put(f"{STAGING}/{name}/started", b"")
        try:
            files = self._write_content(self._bucket, object_directory(name), content)
        except BaseException:
            with suppress(Exception):
                self._remove(name, set())
            raise
        # If this fails the files must stay, because the record may exist.
        committed = self._add(self._version(number, to, files=files, **details))
        for writer in self._attempts():
            taken = writer.removeprefix("v").partition("-")[0]
            if writer.startswith("v") and taken.isdigit() and int(taken) <= number:
                self._remove(writer, {file.path for file in self._log.read(int(taken)).files})
        return committed

    def _commit(self, newest: Version, to: Mark, staged: Staged, layout: Layout | None, files: list[DataFile]) -> bool:
        added = tuple(File(path=file.path, rows=file.rows, bytes=file.bytes) for file in files)
        takes = self._paths(newest, staged.txid) if staged.replaces else ()
        details = {"txid": staged.txid, "revision": staged.revision, "layout": layout, "takes": takes, "files": added}
        if not self._add(self._version(newest.number + 1, to, **details)):
            return False
        # A sweep would find them too, but would have to list each attempt's files.
        directories = [name_of(reference).rpartition("/")[0] for reference in staged.manifests]
        self._bucket.remove([f"{directory}/{name}" for directory in directories for name in ("manifest", "started")])
        self._bucket.remove_folders(directories)
        return True

    def _add(self, version: Version) -> bool:
        added = self._log.add(version)
        if added:
            self._publish(version)
        return added

    def _publish(self, version: Version) -> None:
        self._bucket.remove(version.takes)

    def _paths(self, newest: Version, txid: int | None = None) -> tuple[str, ...]:
        """Return the committed files of one transaction, or of all."""
        versions = self._log.backwards(newest)
        if txid is None:
            return tuple(file.path for file in _committed(versions))
        # Transactions are first published in txid order.
        recent = takewhile(lambda each: each.txid is None or each.revision or each.txid >= txid, versions)
        return tuple(file.path for file in _committed(recent) if txid_of(file.path) == txid)

    def _attempts(self) -> list[str]:
        # Listing folders would also return the empty directories of a hierarchical namespace.
        paths = (path.removeprefix(f"{STAGING}/") for path in self._bucket.below(STAGING))
        return sorted({path.partition("/")[0] for path in paths if "/" in path})

    def _discard(self, attempts: list[Attempt]) -> None:
        # The log decides what is published: a restored ledger may not know.
        newest = self._newest() if attempts else None
        if newest is not None:
            committed = {path for txid in {attempt.txid for attempt in attempts} for path in self._paths(newest, txid)}
            concurrently(lambda attempt: self._remove(str(attempt), committed), attempts, self._bucket)

    def _remove(self, writer: str, keep: set[str]) -> None:
        self._bucket.remove([path for path in self._bucket.below(object_directory(writer)) if path not in keep])
        self._bucket.remove(self._bucket.below(f"{STAGING}/{writer}"))
        self._bucket.remove_folders([f"{STAGING}/{writer}"])


def _committed(newest_first: Iterable[Version]) -> Iterator[File]:
    removed: set[str] = set()
    for version in newest_first:
        yield from (file for file in reversed(version.files) if file.path not in removed)
        removed.update(version.takes)
