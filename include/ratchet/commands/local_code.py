"""Refuses a preview in one copy of a project that would run the different code of another."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from ratchet.errors import SettingsError
from ratchet.spec import code, project
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.quoting import shell_word


def check_not_shadowed(spec: Pipeline) -> None:
    """Raise SettingsError if a file that the pipeline uses differs from its copy in the working directory's project."""
    root = project.root()
    checkout = next((folder for folder in (root, *root.parents) if (folder / ".git").exists()), root)
    folders = [base / name for base in (root, checkout) for name in ("dags", "include", "src", "plugins", "")]
    for imported, relative in dict(_imported_files(spec, folders)).items():
        copies = [folder for folder in folders if (folder / relative).is_file()]
        if not copies or any(imported.samefile(folder / relative) for folder in copies):
            continue
        if imported.read_bytes() != (copies[0] / relative).read_bytes():
            raise SettingsError(
                f"{spec.name}: the preview would use {imported}, which differs from {copies[0] / relative}. To preview "
                f"this directory's code, put {shell_word(str(copies[0]))} first in PYTHONPATH. To preview the other "
                "copy, run the command outside this project."
            )


def _imported_files(spec: Pipeline, folders: Sequence[Path]) -> Iterator[tuple[Path, Path]]:
    """Yield the modules of the specs and workers, with their imports and data files, and their paths from sys.path."""
    package = project.spec_package()
    pending = {*spec.worker_modules, *(name for name in sys.modules if f"{name}.".startswith(f"{package}."))}
    own, seen = {name.partition(".")[0] for name in pending}, set[str]()
    while pending := pending - seen:
        seen.add(name := min(pending))
        top = name.partition(".")[0]
        is_local = any((folder / top).is_dir() or (folder / f"{top}.py").is_file() for folder in folders)
        if top in code.PROVIDED or not (is_local or top in own) or not (file := code.source_file(name)):
            continue
        pending |= code.imports_of(name)
        # A project's `kafka` folder is no copy of the installed library.
        if name == top and top not in own and project.is_installed(file):
            continue
        base = file.parents[name.count(".") + (file.stem == "__init__")]
        data = () if file.parent == base else file.parent.rglob("[!.]*")
        for each in (file, *(path for path in data if path.suffix not in (".py", ".pyc") and path.is_file())):
            yield each, each.relative_to(base)
