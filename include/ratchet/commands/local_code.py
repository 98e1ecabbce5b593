"""Warns when a preview in one copy of a project would run the code of another."""

from __future__ import annotations

from ratchet.commands.output import print_lines
from ratchet.spec import project
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.quoting import shell_word


def warn_if_shadowed(spec: Pipeline) -> None:
    """Name each package of the working directory's project that Python imports from somewhere else."""
    root = project.root()
    folders = [root / "dags", root / "include", root]
    for top in sorted({name.partition(".")[0] for name in (project.spec_package(), *spec.worker_modules)}):
        imported = [path.resolve() for path in project.folders_of(top)]
        local = [(folder / top).resolve() for folder in folders if (folder / top).is_dir()]
        if imported and local and set(imported).isdisjoint(local):
            message = (
                f"{spec.name}: WARNING: this runs {imported[0]}, not {local[0]}. To use this directory's code, add "
                f"{shell_word(str(local[0].parent))} to PYTHONPATH."
            )
            print_lines([message], err=True)
