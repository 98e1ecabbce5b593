"""Facts about import paths, signatures and spec fields."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from enum import EnumType
from importlib import import_module
from importlib.util import find_spec
from pkgutil import resolve_name
from types import UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from pydantic import BaseModel
from pydantic.fields import FieldInfo

from .facts import Surface
from .paths import EXPORTING_MODULES, EXTENSION_MODULES, PATHS

_CONSTRAINTS = {
    "ge": "value >=",
    "gt": "value >",
    "le": "value <=",
    "lt": "value <",
    "min_length": "length >=",
    "max_length": "length <=",
    "pattern": "pattern",
}


def imports(recorded: Iterable[str]) -> Surface:
    """Describe the public paths. The recorded ones are resolved too, since an alias does not appear in its module."""
    surface: Surface = {}
    for path in sorted({*PATHS, *_exports(), *_extension_api(), *recorded}):
        try:
            value = resolve_name(path if ":" in path else f"{path}:")
        except (ImportError, AttributeError) as error:
            # A missing path is reported as removed. A module that fails on something else is a different fault.
            if not error.name or error.name not in path:
                raise
            continue
        surface[path] = set(describe(value))
    return surface


def _existing(modules: Iterable[str]) -> Iterator[str]:
    # An earlier release lacks the newer modules. One that was removed is found through its recorded paths.
    for module in modules:
        with suppress(ModuleNotFoundError):
            if find_spec(module):
                yield module


def _exports() -> Iterator[str]:
    for module in map(import_module, _existing(EXPORTING_MODULES)):
        for name in module.__all__:
            yield f"{module.__name__}:{name}"
            if callable(value := getattr(module, name)):
                yield f"{value.__module__}:{name}"


def _extension_api() -> Iterator[str]:
    for module in _existing(EXTENSION_MODULES):
        for name in _defined(ast.parse(inspect.getsource(import_module(module))).body):
            yield f"{module}:{name}"
            value = resolve_name(f"{module}:{name}")
            for base in _own_bases(value) if inspect.isclass(value) else ():
                members = (member for member in vars(base) if not member.startswith(("_", "model_")))
                yield from (f"{module}:{name}.{member}" for member in members if member != "code")


def _defined(statements: list[ast.stmt]) -> Iterator[str]:
    """Yield the public names that statements define rather than import."""
    for statement in statements:
        if isinstance(statement, ast.ClassDef | ast.FunctionDef):
            names = [statement.name]
        elif isinstance(statement, ast.Assign | ast.AnnAssign):
            targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
            names = [node.id for target in targets for node in ast.walk(target) if isinstance(node, ast.Name)]
        else:
            continue
        yield from (name for name in names if not name.startswith("_"))


def _own_bases(cls: type) -> list[type]:
    return [base for base in cls.__mro__ if base.__module__.startswith("ratchet")]


def describe(value: Any) -> Iterator[str]:
    """Yield the facts about a function, property or class. Other values only have to exist."""
    if inspect.isroutine(value):
        yield from _signature(value)
    elif isinstance(value, property):
        yield "is a property"
    elif inspect.isclass(value):
        # Even an optional parameter breaks a user's implementation, once ratchet passes it.
        for name in getattr(value, "__abstractmethods__", ()):
            method = getattr(value, name)
            parameters = f"({', '.join(inspect.signature(method).parameters)})" if callable(method) else ""
            yield f"requires implementing {name}{parameters}"
        if issubclass(value, Exception):
            yield from (f"is caught as {base.__name__}" for base in _own_bases(value)[1:])
            if hasattr(value, "code"):
                yield f"has code {value.code}"
        elif not issubclass(value, BaseModel) and any("__init__" in vars(base) for base in _own_bases(value)):
            yield from _signature(value)


def _signature(function: Callable[..., object]) -> Iterator[str]:
    for position, (name, parameter) in enumerate(inspect.signature(function).parameters.items()):
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            yield f"takes {parameter.kind.description} arguments"
            continue
        if parameter.kind != parameter.KEYWORD_ONLY:
            yield f"takes {name} at {position}"
        if parameter.kind != parameter.POSITIONAL_ONLY:
            yield f"takes {name}="
        if parameter.default is parameter.empty:
            yield f"requires {name}"
        else:
            yield f"defaults {name} to {_literal(parameter.default)}"


def _literal(value: object) -> str:
    """Return a default as text that does not depend on the process, or on fields added to its class."""
    if isinstance(value, BaseModel):
        return repr(value.model_dump(exclude_defaults=True))
    is_plain = isinstance(value, str | bytes | int | float | timedelta | datetime | tuple | list | dict | None)
    return repr(value) if is_plain else "an object"


def members() -> Surface:
    """List the public attributes and methods of the exported classes."""
    surface: Surface = {}
    for path in _exports():
        if path.partition(":")[0] in EXPORTING_MODULES and inspect.isclass(value := resolve_name(path)):
            names = {name for base in _own_bases(value) for name in (*vars(base), *inspect.get_annotations(base))}
            surface[path] = {f"has {name}" for name in names if not name.startswith(("_", "model_"))}
    return surface


def spec_fields() -> Surface:
    """Describe the fields of the exported declarations and of the base classes that users extend."""
    paths = [path for path in _exports() if path.startswith("ratchet:")]
    surface: Surface = {}
    bases = {"ratchet.formats.port": "Format", "ratchet.destinations.port": "Destination"}
    for path in (*paths, *(f"{module}:{bases[module]}" for module in _existing(bases))):
        value = resolve_name(path)
        if inspect.isclass(value) and issubclass(value, BaseModel):
            surface |= fields_of(value, path.partition(":")[2])
    return surface


def fields_of(model: type[BaseModel], item: str) -> Surface:
    positional = (name for name, field in model.model_fields.items() if field.kw_only is False)
    # The first release listed them in a class variable.
    if isinstance(listed := getattr(model, "positional", None), tuple):
        positional = listed
    surface = {item: {f"takes {name} at {position}" for position, name in enumerate(positional)}}
    for name, field in model.model_fields.items():
        if isinstance(field.default, BaseModel):
            surface |= fields_of(type(field.default), f"{item}.{name}")
            continue
        facts = surface[f"{item}.{name}"] = {*accepted(field.annotation), *_constraints(field.metadata)}
        if field.is_required():
            surface[item].add(f"requires {name}")
        else:
            facts.add(f"defaults to {_literal(field.get_default(call_default_factory=True))}")
    return surface


def accepted(annotation: Any) -> Iterator[str]:
    """Yield the types, values and bounds that a type annotation allows."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        yield from accepted(arguments[0])
        yield from _constraints(arguments[1:])
    elif origin in (Union, UnionType):
        for argument in arguments:
            yield from accepted(argument)
    elif origin is Literal:
        yield from (f"accepts {argument!r}" for argument in arguments)
    elif isinstance(annotation, EnumType):
        yield from (f"accepts {member.value!r}" for member in annotation)
    else:
        yield f"accepts {(origin or annotation).__name__}"


def _constraints(metadata: Iterable[object]) -> Iterator[str]:
    for entry in metadata:
        if isinstance(entry, FieldInfo):
            yield from _constraints(entry.metadata)
        for attribute, relation in _CONSTRAINTS.items():
            if (limit := getattr(entry, attribute, None)) is not None:
                yield f"requires {relation} {limit.total_seconds() if isinstance(limit, timedelta) else limit}"
