"""Finds every invalid declaration in a spec module, whose import stops at the first one."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from importlib.util import find_spec, module_from_spec
from pathlib import Path
from typing import cast

from ratchet.errors import SpecError
from ratchet.spec.columns import column_errors
from ratchet.spec.declaration import Declaration
from ratchet.spec.pipeline import Pipeline

_GUARD = "__ratchet_guard__"
_INVALID = object()
"""Takes the place of a declaration that could not be constructed."""
_NEXT_PROBLEM = re.compile(r"; (?=[A-Z]\w*\.\S+: )")


def diagnose(module: str, import_error: str) -> list[str]:
    """Run a module again without stopping at invalid declarations, and return its problems in order."""
    # Each problem has the name of its declaration, such as a sink's, if there is one.
    problems: list[tuple[str, object]] = []

    def construct(kind: type[Declaration], /, *args: object, **kwargs: object) -> object:
        try:
            return kind(*args, **kwargs)
        except SpecError as error:
            fields = dict(zip(kind.positional(), args, strict=False)) | kwargs
            invalid = [name for name, value in fields.items() if _has_invalid(value)]
            consequences = tuple(f"{kind.__name__}.{name}{end}" for name in invalid for end in ".:")
            name = None if issubclass(kind, Pipeline) else fields.get("name")
            for problem in _NEXT_PROBLEM.split(str(error)):
                if not problem.startswith(consequences):
                    problems.extend((each, name) for each in _with_other_columns(problem, fields))
            return _INVALID

    def guard(callee: object) -> object:
        if isinstance(callee, type) and issubclass(callee, Declaration):
            return partial(construct, callee)
        return cast(object, callee)

    # Any other failure is either the import error or may be a consequence of an invalid declaration.
    with suppress(Exception):
        _run(module, guard)
    known = {problem for problem, _ in problems}
    lines = [problem for problem in _NEXT_PROBLEM.split(import_error) if problem not in known]
    lines += [
        problem.replace(".", f"({name!r}).", 1) if isinstance(name, str) else problem for problem, name in problems
    ]
    return list(dict.fromkeys(lines))


def _with_other_columns(problem: str, fields: dict[str, object]) -> list[str]:
    """Expand the first error of a column list into the errors of all its columns."""
    place, _, message = problem.partition(": ")
    declaration = fields.get(place.partition(".")[2])
    with suppress(SpecError):
        if isinstance(declaration, str) and message in (errors := column_errors(declaration)):
            return [f"{place}: {error}" for error in errors]
    return [problem]


def _run(module: str, guard: object) -> None:
    """Run a private copy of the module in which each `f(…)` is `guard(f)(…)`."""
    spec = find_spec(module)
    if spec is None or spec.origin is None:
        return
    tree = ast.parse(Path(spec.origin).read_bytes())
    for call in [node for node in ast.walk(tree) if isinstance(node, ast.Call)]:
        call.func = ast.Call(ast.Name(_GUARD, ast.Load()), [call.func], [])
    code = compile(ast.fix_missing_locations(tree), spec.origin, "exec", dont_inherit=True)
    exec(code, vars(module_from_spec(spec)) | {_GUARD: guard})  # noqa: S102


def _has_invalid(value: object) -> bool:
    if isinstance(value, dict):
        value = list(cast("dict[object, object]", value).values())
    if isinstance(value, list | tuple):
        return any(map(_has_invalid, cast("Iterable[object]", value)))
    return value is _INVALID
