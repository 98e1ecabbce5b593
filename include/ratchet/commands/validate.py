"""`ratchet validate`: check every spec and the code that it names, and report all errors."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

import typer
from rich.text import Text

from ratchet.commands.output import print_lines
from ratchet.errors import RatchetError, SettingsError, SpecError
from ratchet.extras import check_spec
from ratchet.operate.project.duration_warnings import duration_warnings
from ratchet.operate.project.layout import describe_missing_dag_file
from ratchet.operate.project.replay_limits import replay_warnings
from ratchet.operate.project.spec_warnings import changelog_warnings, warnings_of
from ratchet.operate.user_code import user_code_checks
from ratchet.spec.diagnosis import diagnose
from ratchet.spec.loading import none_found, read_specs, shadowed
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.project import folders_of, spec_package
from ratchet.spec.reference import load
from ratchet.transforms.kinds import kind_of


def validate_specs() -> None:
    """Print a line for each valid pipeline and each error. The last error is raised, for the caller to print."""
    specs, faults = read_specs()
    if not folders_of(spec_package()):
        raise SpecError(none_found())
    errors: list[RatchetError] = []
    for module, _, fault in (each.partition(": ") for each in faults):
        errors += [SpecError(_line(module, problem)) for problem in diagnose(module, fault)]
    for spec in specs.values():
        if failures := list(_code_errors(spec)):
            errors += failures
            continue
        for branch in spec.branches:
            kind, sinks = kind_of(branch), ", ".join(sink.name for sink in branch.sinks)
            transform = f"{branch.transform} over {kind}" if isinstance(branch.transform, str) else str(kind)
            typer.echo(f"{spec.name}: {branch.source.title} → {transform} → {sinks}")
            for warning in (*warnings_of(branch), *changelog_warnings(branch, specs.values())):
                typer.echo(f"warning: {warning}", err=True)
        for warning in (*duration_warnings(spec), *replay_warnings(spec)):
            typer.echo(f"warning: {warning}", err=True)
    for module, names in shadowed(specs):
        typer.echo(
            f"warning: {module}: PIPELINE takes precedence over PIPELINES, so there is no DAG for {', '.join(names)}. "
            "Move that pipeline into the list, and remove the name PIPELINE.",
            err=True,
        )
    if errors:
        print_lines((Text.assemble((f"error {each.code}:", "red"), f" {each}") for each in errors[:-1]), err=True)
        raise errors[-1]
    if warning := describe_missing_dag_file():
        typer.echo(f"warning: {warning}", err=True)


def _code_errors(spec: Pipeline) -> Iterator[RatchetError]:
    try:
        check_spec(spec)
    except SettingsError as error:
        yield error
    checks: list[Callable[[], object]] = [
        *(partial(load, reference, field) for field, reference in spec.references),
        *(check for _, check in user_code_checks(spec)),
        partial(_check_transform, spec),
    ]
    for check in checks:
        try:
            check()
        except SpecError as error:
            error.args = (_line(spec.name, str(error)),)
            yield error


def _check_transform(spec: Pipeline) -> None:
    for branch in spec.branches:
        if isinstance(branch.transform, str) and not callable(load(branch.transform, "transform")):
            raise SpecError(f"Pipeline.transform: {branch.transform!r} cannot be called. Name a function.")
    kind_of(spec)


def _line(subject: str, problem: str) -> str:
    return f"{subject}: {' '.join(problem.removeprefix(f'{subject}: ').splitlines())}"
