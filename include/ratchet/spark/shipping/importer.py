"""Makes a Spark worker import the packages that came with its task.

Modules are compiled from the task's source text, so a deployment or stale bytecode cannot change them. Their `__file__`
is in a folder with the same files, where they find their data: the executor's copy, the driver's, or an unpacked one.
"""

from __future__ import annotations

import importlib
import os
import pickle
import re
import shutil
import sys
import time
import zlib
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from datetime import timedelta
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from types import CodeType, ModuleType
from uuid import uuid4

from ratchet.errors import OtherCode
from ratchet.spark.shipping.reaper import end_daemon_with_last_worker
from ratchet.spark.shipping.snapshot import MAX_BYTES, MAX_FILES, Package, digests, read_file, source_names
from ratchet.spark.upload.launcher import UNUSED_SECONDS
from ratchet.spec.user_modules import forget
from ratchet.transforms.shifted_clock import shifted_clock

_LABEL = re.compile(rb"<ratchet-code (?:run|preview)((?: [^ =>]+=\w+)*)>")


def label_of(packages: Sequence[Package], *, preview: bool) -> bytes:
    """Describe a task's code in a form that a worker can find in the task's raw bytes."""
    versions = "".join(f" {package.name}={package.digest}" for package in packages)
    return f"<ratchet-code {'preview' if preview else 'run'}{versions}>".encode()


@dataclass(frozen=True)
class Job:
    """The tasks that share the user's modules."""

    id: str
    packages: frozenset[str]
    """The user's own packages, whether or not they come with the tasks."""
    shift: timedelta | None


@dataclass(frozen=True)
class _Location:
    digest: str
    paths: list[Path]
    """Empty if the package could not be sent whole and the executor has no copy of this version."""
    is_installed: bool
    """Whether this is the copy that the executor would import by itself."""


class Importer:
    """A `sys.meta_path` finder for the current task's packages, which remembers the versions that it has served."""

    def __init__(self) -> None:
        self._packages: dict[str, Package] = {}
        self._locations: dict[str, _Location] = {}
        self._preview: bytes | None = None
        """The label of the undeployed code that this process has run."""
        self._job: Job | None = None
        self._clock = ExitStack()

    @property
    def is_used(self) -> bool:
        return bool(self._locations)

    def activate(self, label: bytes, packed: bytes, job: Job, *, preview: bool) -> None:
        """Import these packages from now on, and forget the modules of other jobs."""
        if preview:
            end_daemon_with_last_worker()
        packages: list[Package] = pickle.loads(zlib.decompress(packed))
        self._packages = {package.name: package for package in packages}
        locations = {package.name: self._locate(package, preview) for package in packages}
        if any(self._locations.get(name) != location for name, location in locations.items()):
            # This reads every zip file on the path again, which takes longer than a small task.
            importlib.invalidate_caches()
        if job != self._job:
            self._clock.close()
            forget({*self._locations, *locations, *job.packages})
            if job.shift is not None:
                self._clock.enter_context(shifted_clock(job.packages, job.shift))
            self._job = job
        self._locations |= locations
        if preview and not all(location.is_installed for location in locations.values()):
            self._preview = label
        if self not in sys.meta_path:
            sys.meta_path.insert(0, self)

    def deactivate(self) -> None:
        """End a task. Its modules stay loaded for the next task of the same job."""
        self._packages = {}
        if self._job and self._job.shift is not None:
            self._clock.close()
            self._job = None

    def conflicts_with(self, task: bytes) -> bool:
        """Whether the task that starts with these bytes needs a new interpreter.

        Forgetting a module does not undo its side effects, such as a changed decimal context.
        """
        label = _LABEL.search(task)
        if label is None:
            return not all(location.is_installed for location in self._locations.values())
        if self._preview not in (None, label[0]):
            return True
        digests = dict(pair.split("=") for pair in label[1].decode().split())
        return any(digests.get(name, each.digest) != each.digest for name, each in self._locations.items())

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        package = self._packages.get(name.partition(".")[0])
        if package is None:
            return None
        paths = self._locations[package.name].paths
        if not paths:
            raise OtherCode(
                f"A Spark executor lacks this version of {package.name}, which cannot be sent to it because it has "
                f"compiled, unreadable or key files, or exceeds {MAX_BYTES // 10**6} MB or {MAX_FILES:,} files. Move "
                "those files out of the package, or install this version on the executors."
            )
        spec = PathFinder.find_spec(name, path) if path else None
        if file := _source_name(package, name):
            origin = spec.origin if spec and spec.origin else str(paths[0] / file.partition("/")[2])
            if origin.endswith(".py"):
                return spec_from_file_location(name, origin, loader=_Loader(name, origin, package.files[file]))
        elif name == package.name and not self._locations[name].is_installed:
            spec = ModuleSpec(name, None, is_package=True)
            spec.submodule_search_locations = _NamespacePath(map(str, paths))
        return spec

    def _locate(self, package: Package, preview: bool) -> _Location:
        installed = self._installed_paths(package.name)
        with_data = [*package.imported, *(name for name in package.files if not name.endswith(".py"))]
        candidates = [(with_data, installed), (with_data, package.paths)]
        if not preview and package.is_complete:
            # An installation may omit files such as a README, and its code may rely on files beside the package.
            shared = [name for name in with_data if read_file(installed, name) is not None]
            candidates.append(([*package.imported, *shared], installed))
        elif not preview:
            candidates += [(package.imported, installed), (package.imported, package.paths)]
        for names, paths in candidates:
            if all(read_file(paths, name) == package.files[name] for name in names):
                if not preview or digests(paths, package.unsent) == package.unsent:
                    return _Location(package.digest, paths, paths == installed)
        return _Location(package.digest, [_unpack(package)] if package.is_complete else [], is_installed=False)

    def _installed_paths(self, top: str) -> list[Path]:
        for finder in sys.meta_path:
            if finder is not self and hasattr(finder, "find_spec") and (spec := finder.find_spec(top, None)):
                return [Path(path) for path in spec.submodule_search_locations or [spec.origin] if path]
        return []


class _Loader(SourceFileLoader):
    def __init__(self, name: str, path: str, source: bytes):
        super().__init__(name, path)
        self._source = source

    def get_code(self, fullname: str) -> CodeType:
        return compile(self._source, self.path, "exec", dont_inherit=True)


class _NamespacePath(list[str]):
    """The folders of a package without `__init__.py`. `importlib.resources` recognizes them by this repr."""

    def __repr__(self) -> str:
        return f"_NamespacePath({super().__repr__()})"


def _source_name(package: Package, module: str) -> str | None:
    return next((name for name in source_names(module) if name in package.files), None)


def _unpack(package: Package) -> Path:
    """Write a package into Spark's local directory, and delete unused ones. Several workers may do this at once."""
    store = Path(os.environ["SPARK_LOCAL_DIRS"].split(",")[0], "ratchet-projects").absolute()
    store.mkdir(mode=0o700, parents=True, exist_ok=True)
    root = store / package.digest
    root.mkdir(exist_ok=True)
    os.utime(root)
    for name, content in package.files.items():
        if not (root / name).exists():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            unfinished = root / uuid4().hex
            unfinished.write_bytes(content)
            unfinished.replace(root / name)
    for other in store.iterdir():
        with suppress(OSError):
            if other.stat().st_mtime < time.time() - UNUSED_SECONDS:
                shutil.rmtree(other)
    return root / package.imported[0].partition("/")[0]


IMPORTER = Importer()
