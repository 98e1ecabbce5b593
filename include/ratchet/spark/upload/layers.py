"""Splits what a pipeline's executors need into layers, each named after a hash of its contents.

The layers change at different rates: the project, ratchet, the packages that only this pipeline needs, and ratchet's
dependencies, which all pipelines share.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import sys
import sysconfig
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property, partial
from importlib import metadata
from pathlib import Path

from ratchet.errors import OtherCode
from ratchet.spark.deployment import archive
from ratchet.spark.upload.launcher import UNUSED_SECONDS, folder_of
from ratchet.spec import code, project
from ratchet.spec.pipeline import Pipeline


@dataclass(frozen=True)
class Layer:
    name: str
    files: Callable[[], Iterable[tuple[str, Path]]]
    """Lists each file's name on the import path, and its location here."""

    def write(self, target: Path) -> None:
        """Write the layer as a .tar.gz file."""
        with tarfile.open(target, "w:gz", compresslevel=1, dereference=True) as packed:
            for name, file in sorted(dict(self.files()).items()):
                is_bytecode = file.suffix == ".pyc" and file.parent.name == "__pycache__"
                if not is_bytecode and file.is_file():
                    packed.add(file, f"{folder_of(self.name)}/{name}")


class Environment:
    """The layers of one pipeline. `include` names further modules, such as a Kafka token provider's."""

    def __init__(self, spec: Pipeline, include: Iterable[str] = ()):
        self._imports = archive.imports_for([spec], include)
        self._extras = archive.extras_for([spec])
        # A transform's package is compared by content even if it is installed, as it is in the code hash.
        self._packages = sorted({*self._imports.local, *self._imports.own})
        self.project = Layer(self._project_name(), self._project_files)
        self.variables = {project.VARIABLE: project.spec_package()}
        self.key = self._key(self.project.name, code.library_hash())
        """A hash that changes with any layer. Every job needs it, so it avoids resolving requirements."""

    def _key(self, project_name: str, library_hash: str) -> str:
        records = {file for folder in sys.path for file in Path(folder).glob("*.*-info") if project.is_installed(file)}
        installed = sorted(f"{folder.name} {_file_hash(folder / 'RECORD')}" for folder in records)
        needs = [*self._imports.installed, *self._extras, *self.variables.values()]
        return _hash([project_name, library_hash, *needs, *installed])

    @cached_property
    def libraries(self) -> list[Layer]:
        """The layers other than the project, in import order."""
        base = archive.resolve(archive.Imports([], []), []).distributions
        contents = archive.resolve(self._imports, self._extras)
        added = {name: each for name, each in contents.distributions.items() if name not in base}
        layers = [Layer(f"ratchet-{_hash([code.library_hash()])}", partial(archive.package_files, ["ratchet"]))]
        if added:
            layers.append(_distributions_layer("packages", added, contents.own))
        return [*layers, _distributions_layer("dependencies", base)]

    def write(self, layer: Layer, target: Path) -> None:
        """Write a layer's file, which appears only when it is complete.

        Raises:
            OtherCode: Files have changed since the layers were named, so caches would keep the wrong contents.
        """
        unfinished = target.with_suffix(".partial")
        layer.write(unfinished)
        project_name = self._project_name() if layer is self.project else self.project.name
        if self._key(project_name, code.library_hash.__wrapped__()) != self.key:
            raise OtherCode("The project or a package changed while it was being packed for Spark. Run the job again.")
        unfinished.replace(target)

    def _project_files(self) -> Iterator[tuple[str, Path]]:
        return archive.project_files(self._packages, excluded=("__pycache__",))

    def _project_name(self) -> str:
        return "project-" + _hash(sorted(f"{name} {_file_hash(file)}" for name, file in self._project_files()))


@contextmanager
def build_cache() -> Iterator[Path]:
    """Lock this user's directory of built layers, and delete its unused files."""
    folder = Path(tempfile.gettempdir(), f"ratchet-layers-{os.getuid()}")
    folder.mkdir(mode=0o700, exist_ok=True)
    if folder.is_symlink() or folder.stat().st_uid != os.getuid():
        raise PermissionError(f"{folder} belongs to another user")
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield folder
        for file in folder.glob("*.tar.*"):
            if file.stat().st_mtime < time.time() - UNUSED_SECONDS:
                file.unlink()


def _distributions_layer(kind: str, distributions: dict[str, metadata.Distribution], own: Sequence[str] = ()) -> Layer:
    # RECORD has each file's hash, which tells two builds of one version apart. Scripts and bytecode vary by machine.
    lines = [
        line
        for name, each in distributions.items()
        for line in (each.read_text("RECORD") or f"{name} {each.version}").splitlines()
        if not line.startswith("../") and "__pycache__" not in line
    ]
    # These packages lose their credentials, so the layer differs from that of a pipeline which only imports them.
    filtered = [name for name in own if any(line.startswith(f"{name}/") for line in lines)]
    files = partial(archive.distribution_files, distributions, filtered)
    return Layer(f"{kind}-{_hash([*sorted(lines), *filtered])}", files)


def _file_hash(file: Path) -> str:
    try:
        with file.open("rb") as stream:
            return hashlib.file_digest(stream, "sha256").hexdigest()
    except (FileNotFoundError, NotADirectoryError):
        return ""


def _hash(lines: Iterable[str]) -> str:
    return hashlib.sha256(os.fsencode("\n".join([archive.PYTHON, sysconfig.get_platform(), *lines]))).hexdigest()[:24]
