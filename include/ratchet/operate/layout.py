"""Where new specs and transforms go in a project, and the files that a project needs once."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

from ratchet.errors import SettingsError
from ratchet.spec import project

TRANSFORMS = "ratchet_jobs"
DAG_FILE = "ratchet_dags.py"
_DAG_SOURCE = '''"""Creates an Airflow DAG for each ratchet pipeline, and the maintenance DAG."""

from ratchet.airflow.dags import create_dags

globals().update(create_dags())
'''
_CREATES_DAGS = re.compile(rb"\bratchet\.airflow\.(dags|factory)\b")


@dataclass(frozen=True)
class Layout:
    """The folders of a project's spec package and transform package."""

    specs: Path
    transforms: Path
    dags: Path | None
    """The DAGs folder, if the specs are in it."""

    @classmethod
    def in_folder(cls, dags: Path) -> Layout:
        """Return the default layout inside a DAGs folder."""
        return cls(dags / project.SPECS, dags / TRANSFORMS, dags)

    @classmethod
    def current(cls) -> Layout:
        """Return the layout of the current project.

        Raises:
            SettingsError: The spec package is an installed one, which the next installation would overwrite.
        """
        package, dags = project.spec_package(), project.dags_folder()
        parts = package.split(".")
        specs = next(iter(project.folders_of(package)), dags.joinpath(*parts))
        if project.is_installed(specs):
            raise SettingsError(
                f"The specs are in an installed package, {specs}, so nothing was written. "
                f"Move that folder into {dags}, or install your project with `pip install -e`."
            )
        root = specs.parents[len(parts) - 1]
        jobs = [] if package == project.SPECS else project.folders_of("jobs")
        transforms = next((folder for folder in jobs if not project.is_installed(folder)), root / TRANSFORMS)
        return cls(specs, transforms, dags if root.resolve() == dags.resolve() else None)

    def missing_files(self, *, with_transforms: bool) -> dict[Path, str]:
        """Return the package files and the DAG file that the project lacks, with their contents."""
        packages = {self.specs: "Each module here that defines PIPELINE is one ratchet pipeline."}
        if with_transforms:
            packages[self.transforms] = "Transforms of the ratchet pipelines."
        files: dict[Path, str] = {}
        for folder, description in packages.items():
            if not folder.exists():
                files[folder / "__init__.py"] = f'"""{description}"""\n'
                files[folder / ".airflowignore"] = "*.py\n"
        if self.dags is not None:
            sources = (file.read_bytes() for file in self.dags.rglob("*.py") if file.is_file())
            if not any(map(_CREATES_DAGS.search, sources)):
                files[self.dags / DAG_FILE] = _DAG_SOURCE
        return files
