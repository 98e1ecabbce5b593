"""The sections of the snapshot, each read from the importable ratchet package."""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from typer.main import get_command

from ratchet import cli

from . import facts, json_schema, python_api
from .connections import connections
from .facts import Surface

_IS_FORMAT_1 = not find_spec("ratchet.page")
"""The first release had no JSON schemas, routes or metrics."""


def file_of(section: str) -> Path:
    return facts.SNAPSHOT / f"{section}.json"


def imports() -> Surface:
    return python_api.imports(facts.read(file_of("imports")))


def commands() -> Surface:
    return describe_command("ratchet", get_command(cli.app))


def describe_command(item: str, command: Any) -> Surface:
    """Describe a command, its parameters and its subcommands. Arguments are identified by position."""
    surface: Surface = {item: set()}
    arguments = [parameter for parameter in command.params if parameter.param_type_name == "argument"]
    for parameter in command.params:
        is_argument = parameter in arguments
        names = [f"${arguments.index(parameter) + 1}"] if is_argument else [*parameter.opts, *parameter.secondary_opts]
        details = set(python_api.accepted(parameter.type_descriptor.annotation))
        for attribute, relation in (("min", ">="), ("max", "<=")):
            if (limit := getattr(parameter, attribute)) is not None:
                details.add(f"requires value {relation} {limit}")
        if parameter.required:
            surface[item].add(f"requires {names[0]}")
        else:
            details.add("is optional")
        # Default paths depend on the working directory.
        if isinstance(parameter.default, str | int | float):
            details.add(f"defaults to {parameter.default}")
        surface |= {f"{item} {name}": details for name in names}
    for name, subcommand in getattr(command, "commands", {}).items():
        surface |= describe_command(f"{item} {name}", subcommand)
    return surface


def json_output() -> Surface:
    if _IS_FORMAT_1:
        return {}
    # Version 0.1.0, which this also describes, had no commands package.
    answers = import_module("ratchet.commands.json_schemas" if find_spec("ratchet.commands") else "ratchet.answers")
    surface: Surface = {}
    for command in answers.answers():
        surface |= json_schema.output(f"{command} $", answers.schema(command))
    return surface


def routes() -> Surface:
    if _IS_FORMAT_1:
        return {}
    from ratchet.page.app import app

    # The module had another name in version 0.1.0.
    assets = import_module("ratchet.page.assets" if find_spec("ratchet.page.assets") else "ratchet.page.shown")
    document = app.openapi()
    undocumented = (*assets.FILES, app.url_path_for("description"))
    surface: Surface = {f"GET {path}": set() for path in undocumented}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            item = f"{method.upper()} {path}"
            inputs = {f"{each['in']} {each['name']}": each for each in operation.get("parameters", ())}
            if body := operation.get("requestBody"):
                inputs["body"] = body | body["content"]["application/json"]
            surface[item] = {f"requires {name}" for name, value in inputs.items() if value.get("required")}
            for name, value in inputs.items():
                surface |= json_schema.request(f"{item} {name}", value["schema"], document)
    return surface


def metrics() -> Surface:
    if _IS_FORMAT_1:
        return {}
    from ratchet.telemetry import measures

    # Version 0.1.0 had another name for it.
    declared = getattr(measures, "METRICS", None) or measures.MEASURES
    return {
        name: {f"is {metric.prometheus} in Prometheus", f"has unit {metric.unit}"}
        | {f"has label {label}" for label in metric.labels}
        for name, metric in declared.items()
    }


SECTIONS: dict[str, Callable[[], Surface]] = {
    section.__name__: section
    for section in (
        imports,
        python_api.spec_fields,
        python_api.members,
        commands,
        json_output,
        routes,
        metrics,
        connections,
    )
}
