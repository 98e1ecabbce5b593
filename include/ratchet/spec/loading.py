"""The specs there are: the modules of the spec package that define PIPELINE(S); a broken one hides no other."""

from __future__ import annotations

import pkgutil
import re
import sys
from collections.abc import Collection, Container, Iterable, Iterator, ValuesView
from contextlib import suppress
from pathlib import Path
from typing import cast

from ratchet.errors import SpecError
from ratchet.spec import project
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.reference import import_user_module

_LITERAL_NAME = re.compile(rb"""^PIPELINE = Pipeline\(\s*name=["']([\w.-]+)["'],""", re.MULTILINE)


def read_specs() -> tuple[dict[str, Pipeline], list[str]]:
    """Every spec that can be read, by name, and a line for each module that cannot, with module and field.

    A module whose pipeline or table another module has already is among the second.
    """
    return _read_all(modules())


def _read_all(names: Iterable[str]) -> tuple[dict[str, Pipeline], list[str]]:
    found: list[tuple[str, Pipeline]] = []
    specs: dict[str, Pipeline] = {}
    faults: list[str] = []
    owners: dict[tuple[str, str], str] = {}
    for where in names:
        try:
            found += [(where, spec) for spec in _read(where)]
        except SpecError as error:
            faults.append(f"{where}: {error}")
    # A name belongs to the module of that name, which `load_pipeline` reads alone.
    for where, spec in sorted(found, key=lambda of: not _is_named(*of)):
        if specs.get(spec.name) is spec:
            # A list may include the pipeline of another module.
            continue
        fault = _clash(spec, specs, owners)
        if fault:
            faults.append(f"{where}: {fault}")
            continue
        specs[spec.name] = spec
        owners |= {sink.table: spec.name for sink in spec.sinks}
    return specs, faults


def load_pipelines() -> dict[str, Pipeline]:
    """Every spec, by name; SpecError that names all the modules that cannot be read, and why."""
    specs, faults = read_specs()
    if faults:
        raise SpecError("; ".join(faults))
    return specs


def none_found() -> str:
    """Say where specs were looked for, and what to do."""
    name = project.spec_package()
    folder = next(iter(project.folders_of(name)), project.dags_folder() / name)
    return f"No pipelines were found in {folder}. Change to your project's directory, or run `ratchet init`."


def load_pipeline(name: str) -> Pipeline:
    """The spec with this name, whatever is wrong with the others; SpecError that says what is known.

    Of many modules only the one of that name is imported, if it is there and has the spec. Otherwise the search
    leaves out the modules whose source names another pipeline.
    """
    package = project.spec_package()
    if "." not in name:
        with suppress(SpecError):
            for spec in _read(f"{package}.{name}"):
                if spec.name == name:
                    return spec
    folders = project.folders_of(package)
    specs, faults = _read_all(where for where in modules() if _literal_name(folders, where) in (None, name))
    if name in specs and not faults:
        return specs[name]
    specs, faults = read_specs()
    if name not in specs:
        raise SpecError(_describe_missing(folders, name, specs, faults))
    return specs[name]


def named_faults(faults: Iterable[str]) -> tuple[dict[str, str], bool]:
    """Key the faults by pipeline, or else by module. Also return whether a module's source hides its pipelines."""
    folders = project.folders_of(project.spec_package())
    declared = {fault: _literal_name(folders, fault.partition(": ")[0]) for fault in faults}
    named = {name or fault.partition(": ")[0].rpartition(".")[2]: fault for fault, name in declared.items()}
    return named, None in declared.values()


def _describe_missing(folders: list[Path], name: str, loaded: Collection[str], faults: list[str]) -> str:
    """Explain why a pipeline was not loaded, starting with the errors of the modules that may define it."""
    declared = {fault: _literal_name(folders, fault.partition(": ")[0]) for fault in faults}
    if own := [fault for fault in faults if (declared[fault] or fault.partition(": ")[0].rpartition(".")[2]) == name]:
        return "; ".join(own)
    known = f"Known pipelines: {', '.join(sorted(loaded)) or 'none'}"
    if possible := [fault.removesuffix(".") for fault in faults if declared[fault] is None]:
        return f"{'; '.join(possible)}. No spec that could be loaded defines pipeline {name!r}. {known}"
    missing = "; ".join([f"there is no pipeline {name!r}. {known}", *faults])
    return missing if loaded or faults else f"{missing}. {none_found()}"


def modules() -> list[str]:
    """The modules that may define a pipeline; none of them is imported."""
    name = project.spec_package()
    if not project.folders_of(name):
        if name == project.SPECS:
            return []
        raise SpecError(
            f"{project.VARIABLE} names {name!r}, but there is no such package. "
            f"Put it into {project.dags_folder()}, or correct the variable."
        )
    return [f"{name}.{found.name}" for found in pkgutil.iter_modules(import_user_module(name).__path__)]


def _read(where: str) -> list[Pipeline]:
    """A module's PIPELINE, or else its PIPELINES; SpecError if they have other types, or it cannot be imported."""
    try:
        module = import_user_module(where)
        spec, listed = getattr(module, "PIPELINE", None), getattr(module, "PIPELINES", ())
    except SpecError:
        raise
    except Exception as error:
        raise SpecError(f"cannot be imported: {type(error).__name__}: {error}") from error
    if spec is not None and not isinstance(spec, Pipeline):
        raise SpecError(f"PIPELINE is a {type(spec).__name__}, not a Pipeline")
    if spec is not None:
        # PIPELINES may hold the variants from which it was chosen, and those must not run.
        return [spec]
    items = _items(listed)
    pipelines = [item for item in items if isinstance(item, Pipeline)]
    # A module may use the name for something else, such as a list of names.
    if isinstance(listed, Iterator) or 0 < len(pipelines) < len(items):
        raise SpecError("PIPELINES is not a list of pipelines. Write PIPELINES = [Pipeline(…), …], or rename it")
    return pipelines


def shadowed(loaded: Container[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield each imported module whose PIPELINE hides pipelines of its PIPELINES, with their names."""
    for where in modules():
        module = sys.modules.get(where)
        spec = getattr(module, "PIPELINE", None)
        names = {item.name for item in _items(getattr(module, "PIPELINES", ())) if isinstance(item, Pipeline)}
        hidden = sorted(name for name in names if name not in loaded)
        # A PIPELINE that was chosen from the list hides the other variants on purpose.
        if hidden and isinstance(spec, Pipeline) and spec.name not in names:
            yield where, hidden


def _items(value: object) -> list[object]:
    """Flatten lists, tuples and the values of dicts."""
    if isinstance(value, dict):
        value = cast("dict[object, object]", value).values()
    if isinstance(value, list | tuple | ValuesView):
        return [item for each in cast("Iterable[object]", value) for item in _items(each)]
    return [value]


def _literal_name(folders: list[Path], module: str) -> str | None:
    """Return the name of a module's pipeline, if the module assigns PIPELINE once and with a literal name."""
    files = [folder / f"{module.rpartition('.')[2]}.py" for folder in folders]
    try:
        source = next(filter(Path.exists, files), files[0]).read_bytes()
    except OSError:
        return None
    literal = _LITERAL_NAME.search(source)
    return literal[1].decode() if literal and source.count(b"PIPELINE") == 1 else None


def _is_named(where: str, spec: Pipeline) -> bool:
    return where.rpartition(".")[2] == spec.name


def _clash(spec: Pipeline, specs: dict[str, Pipeline], owners: dict[tuple[str, str], str]) -> str | None:
    if spec.name in specs:
        return f"Pipeline.name: pipeline {spec.name!r} already exists"
    for sink in spec.sinks:
        if sink.table in owners:
            return f"Pipeline.sinks: table {sink.name!r} belongs to pipeline {owners[sink.table]!r}"
    return None
